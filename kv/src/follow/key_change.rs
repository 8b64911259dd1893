//! A key's new record or its delete, with the revisions that it has in another cluster.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::decode;
use crate::history::KeyEvent;
use crate::key::{Key, Revision, Value, Versioned};
use crate::lease::{LeaseId, Ttl};
use crate::limits::{BATCH_BYTES_MAX, FOLLOW_CHANGES_MAX, VALUE_BYTES_MAX_MAX};

/// The most that the numbers and lengths of one change take when it is encoded.
const OVERHEAD_BYTES: usize = 48;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    pub key: Key,
    /// The revision of the put or the delete. A delete in a copy has the revision of the copy.
    pub revision: Revision,
    /// `None` deletes the key.
    pub put: Option<Put>,
}

/// See [`Versioned`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    pub value: Value,
    pub created: Revision,
    pub version: u64,
    pub lease: PutLease,
}

/// postcard encodes the first two variants like `Option<LeaseId>`, which is what the cluster versions before 7 have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutLease {
    None,
    Named(LeaseId),
    /// The key is the first one of an implicit lease. The source may have ended that lease before anybody can ask it for the TTL.
    Implicit(LeaseId, Ttl),
}

impl PutLease {
    pub fn id(self) -> Option<LeaseId> {
        match self {
            PutLease::None => None,
            PutLease::Named(id) | PutLease::Implicit(id, _) => Some(id),
        }
    }
}

impl KeyChange {
    pub fn put(key: Key, Versioned { value, revision, created, version, lease }: Versioned) -> Self {
        let lease = lease.map_or(PutLease::None, PutLease::Named);
        Self { key, revision, put: Some(Put { value, created, version, lease }) }
    }

    /// Marks the key's lease as implicit.
    pub fn set_implicit_ttl(&mut self, ttl: Ttl) {
        if let (Some(id), Some(put)) = (self.lease(), &mut self.put) {
            put.lease = PutLease::Implicit(id, ttl);
        }
    }

    /// Returns the implicit lease that this change brings along.
    pub fn implicit_lease(&self) -> Option<(LeaseId, Ttl)> {
        let PutLease::Implicit(id, ttl) = self.put.as_ref()?.lease else { return None };
        Some((id, ttl))
    }

    pub fn delete(key: Key, revision: Revision) -> Self {
        Self { key, revision, put: None }
    }

    /// Returns the key's record after the change.
    pub fn after(&self) -> Option<Versioned> {
        let Put { value, created, version, lease } = self.put.clone()?;
        Some(Versioned { value, revision: self.revision, created, version, lease: lease.id() })
    }

    pub fn lease(&self) -> Option<LeaseId> {
        self.put.as_ref()?.lease.id()
    }

    /// Returns an upper bound of its encoded size.
    pub fn bytes(&self) -> usize {
        let ttl_bytes = self.implicit_lease().map_or(0, |_| size_of::<Ttl>());
        OVERHEAD_BYTES + self.key.as_bytes().len() + self.value_bytes() + ttl_bytes
    }

    fn value_bytes(&self) -> usize {
        self.put.as_ref().map_or(0, |put| put.value.len())
    }
}

impl From<KeyEvent> for KeyChange {
    fn from(KeyEvent { key, revision, after, .. }: KeyEvent) -> Self {
        match after {
            Some(record) => Self::put(key, record),
            None => Self::delete(key, revision),
        }
    }
}

/// Returns a checksum that tells one event from another. `value` is `None` for a delete.
pub fn fingerprint(key: &[u8], value: Option<&Value>) -> u32 {
    let of_key = crc32c::crc32c(key);
    value.map_or(of_key, |value| crc32c::crc32c_append(!of_key, value))
}

/// Returns how many of the first changes fit into one command: up to [`FOLLOW_CHANGES_MAX`] with up to [`BATCH_BYTES_MAX`], or a single
/// larger one. A change never fits if its value is larger than [`VALUE_BYTES_MAX_MAX`].
pub fn fitting_changes(changes: &[KeyChange]) -> usize {
    let mut bytes = 0;
    let fits = |(index, change): &(usize, &KeyChange)| {
        bytes += change.bytes();
        bytes <= BATCH_BYTES_MAX || (*index == 0 && change.value_bytes() <= VALUE_BYTES_MAX_MAX)
    };
    changes.iter().take(FOLLOW_CHANGES_MAX).enumerate().take_while(fits).count()
}

pub(super) fn decode_changes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<KeyChange>, D::Error> {
    let changes: Vec<KeyChange> = decode::list::<FOLLOW_CHANGES_MAX, _, _>(deserializer)?;
    match fitting_changes(&changes) == changes.len() {
        true => Ok(changes),
        false => Err(D::Error::custom("the changes are too large for one command")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leases_of_earlier_releases_are_decoded() {
        for lease in [None, LeaseId::new(-7)] {
            let decoded: PutLease =
                postcard::from_bytes(&postcard::to_vec(&lease).expect("encode")).expect("decode");
            assert_eq!(decoded, lease.map_or(PutLease::None, PutLease::Named));
        }
    }
}
