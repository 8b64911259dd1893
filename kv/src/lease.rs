//! Leases: a key that is attached to one is deleted when it ends (ADR 21).
//!
//! The replicated state has no deadlines. Only the leader has them, and ends leases through the log.

use std::fmt;
use std::num::NonZeroI64;
use std::str::FromStr;
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bad_input::BadInput;
use crate::limits::TTL_SECONDS_MAX;
use crate::member::check_node_name;
use crate::units::parse_duration;

/// A restored lease with unknown terms gets this TTL, so that its holder has time to find the new cluster.
const UNKNOWN_TTL: Duration = Duration::from_secs(60);

/// This bit of a saved time of grant marks an implicit lease. No release checks that time, so all can still verify such a backup.
const IMPLICIT_BIT: u64 = 1 << 63;

/// The id of a lease. As in etcd, it is signed, and hexadecimal in text and JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(NonZeroI64);

impl LeaseId {
    /// Returns `None` for 0, which means no lease.
    pub fn new(number: i64) -> Option<Self> {
        NonZeroI64::new(number).map(Self)
    }

    pub fn random() -> Self {
        let bits = getrandom::u64().expect("the node has drawn random numbers at its start");
        Self::new((bits >> 1).max(1).cast_signed()).expect("at least 1")
    }

    pub fn get(self) -> i64 {
        self.0.get()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:x}", if self.0.is_negative() { "-" } else { "" }, self.0.unsigned_abs())
    }
}

impl FromStr for LeaseId {
    type Err = BadInput;

    fn from_str(text: &str) -> Result<Self, BadInput> {
        let reason = "must be the hexadecimal id of a lease, such as 694d77aa9e38260f";
        let id = i64::from_str_radix(text, 16).ok().and_then(Self::new);
        id.ok_or_else(|| BadInput::Parameter { name: "lease", reason: reason.into() })
    }
}

impl Serialize for LeaseId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => self.0.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for LeaseId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => String::deserialize(deserializer)?.parse().map_err(D::Error::custom),
            false => NonZeroI64::deserialize(deserializer).map(Self),
        }
    }
}

/// A time to live: 1 to [`TTL_SECONDS_MAX`] whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub struct Ttl(u64);

impl Ttl {
    pub const MIN: Self = Self(1);

    /// Returns the shortest valid TTL that is at least `time`, or else the longest one.
    pub fn covering(time: Duration) -> Self {
        Self(time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0)).clamp(1, TTL_SECONDS_MAX))
    }

    pub fn seconds(self) -> u64 {
        self.0
    }

    pub fn duration(self) -> Duration {
        Duration::from_secs(self.0)
    }
}

impl TryFrom<u64> for Ttl {
    type Error = BadInput;

    fn try_from(seconds: u64) -> Result<Self, BadInput> {
        match seconds {
            1..=TTL_SECONDS_MAX => Ok(Self(seconds)),
            _ => Err(BadInput::Parameter {
                name: "ttl",
                reason: format!("must be from 1s to {TTL_SECONDS_MAX}s"),
            }),
        }
    }
}

impl FromStr for Ttl {
    type Err = BadInput;

    fn from_str(text: &str) -> Result<Self, BadInput> {
        let time = parse_duration(text).map_err(|reason| BadInput::Parameter { name: "ttl", reason })?;
        Self::try_from(time.as_secs()).map(|_| Self::covering(time))
    }
}

/// What never changes during the life of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTerms {
    pub id: LeaseId,
    pub ttl: Ttl,
    /// The name of the token or user that created it.
    #[serde(deserialize_with = "decode_owner")]
    pub owner: Option<String>,
}

impl LeaseTerms {
    /// The owner of the leases that came from a followed cluster. Any client that may write all their keys may use them.
    pub const SOURCE_OWNER: &str = "follow.source";

    pub fn of_source(id: LeaseId, ttl: Ttl) -> Self {
        Self { id, ttl, owner: Some(Self::SOURCE_OWNER.into()) }
    }

    /// Returns the approximate size. It is the same on every platform, because the replicated size of the history includes it.
    pub fn bytes(&self) -> usize {
        2 * size_of::<u64>() + self.owner.as_ref().map_or(0, String::len)
    }
}

fn decode_owner<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let owner = Option::<String>::deserialize(deserializer)?;
    owner.as_deref().map(check_node_name).transpose().map_err(D::Error::custom)?;
    Ok(owner)
}

/// The lease that a write or a lock uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChoice {
    Existing(LeaseId),
    New(LeaseTerms),
}

impl LeaseChoice {
    pub fn id(&self) -> LeaseId {
        let (LeaseChoice::Existing(id) | LeaseChoice::New(LeaseTerms { id, .. })) = self;
        *id
    }
}

/// A lease in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub terms: LeaseTerms,
    /// The Unix time of the grant by the leader's clock. It is shown to people, and never decides an expiry.
    pub granted_ms: u64,
    /// See [`LeaseStamp`].
    pub log_index: u64,
    /// The time that a new leader gives the lease instead of its whole TTL.
    pub saved_remaining: Option<Ttl>,
    pub state: LeaseState,
}

/// postcard encodes the first two variants like `false` and `true`, which is what the cluster versions before 7 have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseState {
    /// A client has granted or renewed the lease. It lasts until it expires or is revoked.
    Explicit,
    /// The keys of the lease are being deleted in batches. It takes no keepalive and no key.
    Ending,
    /// A write has created the lease, and nobody has renewed it. It also ends when its last key leaves it.
    Implicit,
}

impl Lease {
    pub fn new(terms: LeaseTerms, granted_ms: u64, log_index: u64) -> Self {
        Self { terms, granted_ms, log_index, saved_remaining: None, state: LeaseState::Explicit }
    }

    /// Returns a stand-in for a lease that an archived key names, but that had ended when the key was archived.
    pub fn of_unknown_terms(id: LeaseId) -> Self {
        Self::new(LeaseTerms { id, ttl: Ttl::covering(UNKNOWN_TTL), owner: None }, 0, 0)
    }

    /// Returns a lease of a backup or a segment. `grant` is what [`Lease::saved_grant`] has returned.
    pub fn of_saved(terms: LeaseTerms, grant: u64) -> Self {
        let state = if grant & IMPLICIT_BIT == 0 { LeaseState::Explicit } else { LeaseState::Implicit };
        Self { state, ..Self::new(terms, grant & !IMPLICIT_BIT, 0) }
    }

    /// Returns the time of the grant as backups and segments of this cluster version have it.
    pub fn saved_grant(&self, cluster_version: u32) -> u64 {
        let is_marked = self.is_implicit() && cluster_version >= crate::version::SAVED_IMPLICIT_LEASES;
        self.granted_ms | if is_marked { IMPLICIT_BIT } else { 0 }
    }

    pub fn is_ending(&self) -> bool {
        self.state == LeaseState::Ending
    }

    pub fn is_implicit(&self) -> bool {
        self.state == LeaseState::Implicit
    }

    pub fn stamp(&self) -> LeaseStamp {
        LeaseStamp { log_index: self.log_index, id: self.terms.id }
    }
}

/// Distinguishes a lease from an earlier one with the same id, and orders leases by when they last needed the leader's attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseStamp {
    /// The index of the entry that granted the lease, or that last deleted a batch of its keys.
    pub log_index: u64,
    pub id: LeaseId,
}

/// What the leader has decided about a lease by its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseUpdate {
    Expire,
    /// Sets [`Lease::saved_remaining`]. `None` follows a keepalive, so it also makes an implicit lease explicit.
    SaveRemaining(Option<Ttl>),
}

/// The time of a lease, by the leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTime {
    pub ttl: Ttl,
    pub remaining: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_written_like_those_of_etcd() {
        for (number, text) in [(77, "4d"), (-77, "-4d"), (i64::MIN, "-8000000000000000")] {
            assert_eq!(text.parse().ok(), LeaseId::new(number));
            assert_eq!(LeaseId::new(number).expect("not 0").to_string(), text);
        }
        assert!(["", "0", "x", "8000000000000000"].iter().all(|text| text.parse::<LeaseId>().is_err()));
    }

    #[test]
    fn states_of_earlier_releases_are_decoded() {
        let decode = |is_ending: bool| postcard::from_bytes(&postcard::to_vec(&is_ending).expect("encode"));
        assert_eq!([false, true].map(decode), [Ok(LeaseState::Explicit), Ok(LeaseState::Ending)]);
    }

    #[test]
    fn a_ttl_is_rounded_up_within_its_limits() {
        let parsed = ["999ms", "1s", "1001ms", "9000000000s", "9000000001s"].map(|text| text.parse().ok());
        assert_eq!(parsed, [None, Some(Ttl(1)), Some(Ttl(2)), Some(Ttl(TTL_SECONDS_MAX)), None]);
        assert!(postcard::from_bytes::<Ttl>(&[0]).is_err());
    }
}
