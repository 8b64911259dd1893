//! Writes with conditions (compare and set) and idempotency keys.
//!
//! They are replicated and stored in a positional encoding: add new variants and fields at the end.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::bad_input::BadInput;
use crate::decode;
use crate::key::{Key, Revision, Value};
use crate::lease::{LeaseChoice, LeaseTerms};
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_PAIRS_MAX, CONDITION_TAGS_MAX, IDEMPOTENCY_KEY_BYTES_MAX, VALUE_BYTES_MAX_MAX,
};
use crate::sha256::Sha256;
use crate::transaction::{decode_txn, Operation, Txn};

/// A write can have two conditions: `If-Match` and `If-None-Match`.
const CONDITIONS_MAX: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Sets keys, like [`Command::Set`](crate::Command::Set).
    Set {
        #[serde(deserialize_with = "decode_pairs")]
        pairs: Vec<(Key, Value)>,
    },
    /// Deletes a key, like [`Command::Delete`](crate::Command::Delete).
    Delete { key: Key },
    /// Runs a transaction, which has comparisons instead of conditions.
    Txn(#[serde(deserialize_with = "decode_txn")] Arc<Txn>),
    /// Grants a lease.
    GrantLease(LeaseTerms),
    /// Sets keys and attaches them to a lease. A new lease is granted only if the conditions hold. It is implicit from the cluster version
    /// [`IMPLICIT_LEASES`](crate::version::IMPLICIT_LEASES) on.
    SetLeased {
        #[serde(deserialize_with = "decode_pairs")]
        pairs: Vec<(Key, Value)>,
        lease: LeaseChoice,
    },
    /// Grants an implicit lease for a key that a transaction will create.
    GrantImplicitLease(LeaseTerms),
}

/// A condition is checked for every key of a write when the write is applied (RFC 9110, section 13.1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// `If-Match: "3", "5"`: the key is present at one of these revisions.
    Revisions(#[serde(deserialize_with = "decode::list::<CONDITION_TAGS_MAX, _, _>")] Vec<Revision>),
    /// `If-Match: *`: the key is present.
    Present,
    /// `If-None-Match: "3", "5"`: the key is absent, or present at another revision.
    NotRevisions(#[serde(deserialize_with = "decode::list::<CONDITION_TAGS_MAX, _, _>")] Vec<Revision>),
    /// `If-None-Match: *`: the key is absent.
    Absent,
}

impl Condition {
    /// Returns whether the condition holds. `current` is the revision of the key, or `None` if it is absent.
    pub fn holds(&self, current: Option<Revision>) -> bool {
        match self {
            Condition::Revisions(any) => current.is_some_and(|current| any.contains(&current)),
            Condition::Present => current.is_some(),
            Condition::NotRevisions(none) => !current.is_some_and(|current| none.contains(&current)),
            Condition::Absent => current.is_none(),
        }
    }

    fn tags(&self) -> &[Revision] {
        match self {
            Condition::Revisions(tags) | Condition::NotRevisions(tags) => tags,
            Condition::Present | Condition::Absent => &[],
        }
    }
}

/// Identifies a request, so that repeating it has no second effect: 1 to [`IDEMPOTENCY_KEY_BYTES_MAX`] visible ASCII
/// characters, unique in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct IdempotencyKey(String);

impl TryFrom<String> for IdempotencyKey {
    type Error = BadInput;

    fn try_from(key: String) -> Result<Self, BadInput> {
        Self::new(key)
    }
}

impl IdempotencyKey {
    /// # Errors
    /// [`BadInput::IdempotencyKey`].
    pub fn new(key: impl Into<String>) -> Result<Self, BadInput> {
        let key = key.into();
        let ok =
            (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic());
        if ok {
            Ok(Self(key))
        } else {
            Err(BadInput::IdempotencyKey)
        }
    }

    /// # Panics
    /// If the system has no source of random numbers.
    pub fn random() -> Self {
        let half = || getrandom::u64().expect("the system has random numbers");
        Self(format!("{:016x}{:016x}", half(), half()))
    }

    /// Returns the key for one write of a request that takes several. `step` describes that write.
    #[must_use]
    pub fn derive(&self, step: &impl Serialize) -> Self {
        let named = postcard::to_vec(&(self, step)).expect("writing to a vector cannot fail");
        Self(Sha256::of(named)[..16].iter().map(|byte| format!("{byte:02x}")).collect())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The SHA-256 of a request. It distinguishes a repetition from another request with the same key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint([u8; 32]);

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({:02x}{:02x}..)", self.0[0], self.0[1])
    }
}

impl Fingerprint {
    /// Requests with the same effect have the same fingerprint: the order of keys and revisions does not matter, nor do pairs
    /// that a later one overrides.
    pub fn of(write: &Write, conditions: &[Condition]) -> Self {
        let mut hash = Hash(Sha256::default());
        hash.bytes(b"vaultdb request 1");
        match write {
            Write::Set { pairs } => {
                hash.number(0);
                hash.pairs(pairs);
            }
            Write::Delete { key } => {
                hash.number(1);
                hash.bytes(key.as_bytes());
            }
            Write::Txn(txn) => {
                hash.number(2);
                hash.bytes(&postcard::to_vec(txn).expect("writing to a vector cannot fail"));
            }
            // The cluster version may rise between two attempts of a request, so both grants count as the same.
            Write::GrantLease(terms) | Write::GrantImplicitLease(terms) => {
                hash.number(3);
                hash.new_lease(terms);
            }
            Write::SetLeased { pairs, lease } => {
                match lease {
                    LeaseChoice::New(terms) => {
                        hash.number(4);
                        hash.new_lease(terms);
                    }
                    LeaseChoice::Existing(id) => {
                        hash.number(5);
                        hash.number(id.get().cast_unsigned());
                    }
                }
                hash.pairs(pairs);
            }
        }
        hash.number(conditions.len() as u64);
        for condition in conditions {
            hash.number(match condition {
                Condition::Revisions(_) => 0,
                Condition::Present => 1,
                Condition::NotRevisions(_) => 2,
                Condition::Absent => 3,
            });
            let mut tags = condition.tags().to_vec();
            tags.sort_unstable();
            tags.dedup();
            hash.number(tags.len() as u64);
            for tag in tags {
                hash.number(tag);
            }
        }
        Self(hash.0.digest())
    }
}

/// Hashes an unambiguous encoding: numbers have 8 bytes, and byte strings begin with their length.
struct Hash(Sha256);

impl Hash {
    fn number(&mut self, number: u64) {
        self.0.update(number.to_be_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.update(bytes);
    }

    /// Adds a new lease. Its id is left out, because each attempt draws one. Its owner counts, so that nobody gets another token's lease.
    fn new_lease(&mut self, terms: &LeaseTerms) {
        self.number(terms.ttl.seconds());
        self.bytes(terms.owner.as_deref().unwrap_or_default().as_bytes());
    }

    fn pairs(&mut self, pairs: &[(Key, Value)]) {
        let pairs: BTreeMap<&Key, &Value> = pairs.iter().map(|(key, value)| (key, value)).collect();
        self.number(pairs.len() as u64);
        for (key, value) in pairs {
            self.bytes(key.as_bytes());
            self.bytes(value);
        }
    }
}

/// One execution of a request with an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub key: IdempotencyKey,
    pub fingerprint: Fingerprint,
    /// The time of the proposal by the monotonic clock of the leader's process, or 0 until then. Times are comparable only within a term.
    pub leader_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalWrite {
    pub write: Write,
    /// All conditions must hold for each key. There is at most one for `If-Match` and one for `If-None-Match`.
    #[serde(deserialize_with = "decode::list::<CONDITIONS_MAX, _, _>")]
    pub conditions: Vec<Condition>,
    pub attempt: Option<Attempt>,
}

impl ConditionalWrite {
    pub fn new(write: Write, conditions: Vec<Condition>, key: Option<IdempotencyKey>) -> Self {
        let attempt =
            key.map(|key| Attempt { key, fingerprint: Fingerprint::of(&write, &conditions), leader_ms: 0 });
        Self { write, conditions, attempt }
    }

    /// See [`Command::payload_bytes`](crate::Command::payload_bytes).
    pub fn payload_bytes(&self) -> usize {
        let data = match &self.write {
            Write::Set { pairs } | Write::SetLeased { pairs, .. } => pairs_bytes(pairs),
            Write::GrantLease(_) | Write::GrantImplicitLease(_) => size_of::<LeaseTerms>(),
            Write::Delete { key } => key.as_bytes().len(),
            Write::Txn(txn) => txn.payload_bytes() + txn.parts() * size_of::<Operation>(),
        };
        let tags: usize = self.conditions.iter().map(|condition| condition.tags().len()).sum();
        let name = self.attempt.as_ref().map_or(0, |attempt| attempt.key.0.len() + size_of::<Attempt>());
        data + tags * size_of::<Revision>() + name
    }
}

pub(crate) fn pairs_bytes(pairs: &[(Key, Value)]) -> usize {
    pairs.iter().map(|(key, value)| key.as_bytes().len() + value.len()).sum()
}

/// See [`Limits::check_pairs`](crate::Limits::check_pairs).
pub(crate) fn check_pairs(pairs: &[(Key, Value)], value_bytes_max: usize) -> Result<(), BadInput> {
    if pairs.is_empty() {
        return Err(BadInput::EmptyBatch);
    }
    if pairs.len() > BATCH_PAIRS_MAX {
        return Err(BadInput::TooManyPairs { pairs: pairs.len() });
    }
    if let Some((_, value)) = pairs.iter().find(|(_, value)| value.len() > value_bytes_max) {
        return Err(BadInput::ValueTooLarge { bytes: value.len(), limit: value_bytes_max });
    }
    // The limit of a single value may be configured above that of a batch.
    let bytes = pairs_bytes(pairs);
    if pairs.len() > 1 && bytes > BATCH_BYTES_MAX {
        return Err(BadInput::BatchTooLarge { bytes });
    }
    Ok(())
}

/// The limits apply to what is in a log already, too: they may be raised, but never lowered.
pub(crate) fn decode_pairs<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<(Key, Value)>, D::Error> {
    let pairs: Vec<(Key, Value)> = decode::list::<BATCH_PAIRS_MAX, _, _>(deserializer)?;
    check_pairs(&pairs, VALUE_BYTES_MAX_MAX).map_err(D::Error::custom)?;
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{LeaseId, Ttl};

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).expect("short")
    }

    fn set(pairs: &[(&str, &'static str)]) -> Write {
        let pairs = pairs.iter().map(|(k, v)| (key(k), Value::from_static(v.as_bytes())));
        Write::Set { pairs: pairs.collect() }
    }

    /// The table of RFC 9110, sections 13.1.1 and 13.1.2.
    #[test]
    fn conditions_follow_the_rfc() {
        let cases = [
            (Condition::Revisions(vec![3, 5]), Some(5), true),
            (Condition::Revisions(vec![3, 5]), Some(4), false),
            (Condition::Revisions(vec![3, 5]), None, false),
            (Condition::Present, Some(1), true),
            (Condition::Present, None, false),
            (Condition::NotRevisions(vec![3, 5]), Some(5), false),
            (Condition::NotRevisions(vec![3, 5]), Some(4), true),
            (Condition::NotRevisions(vec![3, 5]), None, true),
            (Condition::Absent, Some(1), false),
            (Condition::Absent, None, true),
        ];
        for (condition, current, holds) in cases {
            assert_eq!(condition.holds(current), holds, "{condition:?} of {current:?}");
        }
    }

    #[test]
    fn fingerprints_are_equal_only_for_equal_requests() {
        let of = |write: &Write| Fingerprint::of(write, &[]);
        let same = of(&set(&[("a", "1"), ("b", "2")]));
        assert_eq!(of(&set(&[("b", "2"), ("a", "1")])), same);
        assert_eq!(of(&set(&[("a", "0"), ("b", "2"), ("a", "1")])), same);
        let tags = |tags: &[u64]| Fingerprint::of(&set(&[("a", "1")]), &[Condition::Revisions(tags.into())]);
        assert_eq!(tags(&[3, 5]), tags(&[5, 3, 5]));
        let lease =
            |owner: &str| LeaseTerms { id: LeaseId::random(), ttl: Ttl::MIN, owner: Some(owner.into()) };
        let leased = |owner| Write::SetLeased { pairs: Vec::new(), lease: LeaseChoice::New(lease(owner)) };
        assert_eq!(of(&Write::GrantLease(lease("a"))), of(&Write::GrantLease(lease("a"))));
        let all = [
            same,
            of(&Write::GrantLease(lease("a"))),
            of(&Write::GrantLease(lease("b"))),
            of(&leased("a")),
            of(&leased("b")),
            of(&set(&[("a", "1")])),
            of(&set(&[("a", "2"), ("b", "1")])),
            of(&set(&[("a", "1b"), ("x", "2")])),
            of(&set(&[("ab", "")])),
            of(&set(&[("a", "b")])),
            of(&Write::Delete { key: key("a") }),
            of(&Write::Delete { key: key("ab") }),
            tags(&[]),
            tags(&[3]),
            tags(&[3, 5]),
            Fingerprint::of(&set(&[("a", "1")]), &[Condition::NotRevisions(vec![3])]),
            Fingerprint::of(&set(&[("a", "1")]), &[Condition::Absent]),
            Fingerprint::of(&set(&[("a", "1")]), &[Condition::Present]),
            Fingerprint::of(&set(&[("a", "1")]), &[Condition::Present, Condition::Absent]),
        ];
        for (i, a) in all.iter().enumerate() {
            assert!(all[i + 1..].iter().all(|b| a != b), "{i}");
        }
        // Stored fingerprints must remain valid.
        let pinned = format!("{:?}", of(&set(&[("a", "1")])));
        assert_eq!(pinned, "Fingerprint(b5e9..)");
    }

    #[test]
    fn idempotency_keys() {
        for good in ["a", "!~", &"k".repeat(IDEMPOTENCY_KEY_BYTES_MAX)] {
            assert_eq!(IdempotencyKey::new(good).expect("valid").as_str(), good);
        }
        for bad in ["", "a b", "\t", "\u{7f}", "\u{e9}", &"k".repeat(IDEMPOTENCY_KEY_BYTES_MAX + 1)] {
            assert_eq!(IdempotencyKey::new(bad), Err(BadInput::IdempotencyKey), "{bad:?}");
        }
    }
}
