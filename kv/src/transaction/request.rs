//! A transaction as it is replicated, and its limits.
//!
//! The encoding is positional: add new variants and fields at the end.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::access::Need;
use crate::bad_input::BadInput;
use crate::decode;
use crate::key::{Key, Revision, Value, Versioned};
use crate::key_set::KeySet;
use crate::key_union::KeyUnion;
use crate::lease::LeaseId;
use crate::limits::{
    txn_parts_max, BATCH_BYTES_MAX, KEY_BYTES_MAX, TXN_DEPTH_MAX, TXN_LIST_MAX_MAX, VALUE_BYTES_MAX_MAX,
};

/// All comparisons, nested ones too, see the state before the transaction. Operations run in order and see each other's effects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    #[serde(deserialize_with = "decode::list::<TXN_LIST_MAX_MAX, _, _>")]
    pub compare: Vec<Compare>,
    /// Runs if all comparisons hold.
    #[serde(deserialize_with = "decode::list::<TXN_LIST_MAX_MAX, _, _>")]
    pub success: Vec<Operation>,
    #[serde(deserialize_with = "decode::list::<TXN_LIST_MAX_MAX, _, _>")]
    pub failure: Vec<Operation>,
}

/// Must hold for each of the keys. If there is none, a value never matches, and numbers are compared with 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub keys: KeySet,
    pub relation: Relation,
    pub operand: Operand,
}

/// Between a property of the key, on the left, and the operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// Names a field of [`Versioned`]. Numbers are signed, as in etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    Revision(i64),
    Created(i64),
    Version(i64),
    Value(Value),
    Lease(i64),
}

impl Compare {
    /// Holds while the key is as it was seen. `None` means that it did not exist.
    pub fn unchanged(key: Key, seen: Option<&Versioned>) -> Self {
        let operand = Operand::Revision(seen.map_or(0, |seen| seen.revision.cast_signed()));
        Self { keys: KeySet::One(key), relation: Relation::Equal, operand }
    }

    /// Whether it holds for one key.
    pub fn holds(&self, found: Option<&Versioned>) -> bool {
        let compare = |field: fn(&Versioned) -> u64, operand: &i64| {
            i128::from(found.map_or(0, field)).cmp(&i128::from(*operand))
        };
        let ordering = match (&self.operand, found) {
            (Operand::Revision(operand), _) => compare(|found| found.revision, operand),
            (Operand::Created(operand), _) => compare(|found| found.created, operand),
            (Operand::Version(operand), _) => compare(|found| found.version, operand),
            (Operand::Value(operand), Some(found)) => found.value.cmp(operand),
            (Operand::Value(_), None) => return false,
            (Operand::Lease(operand), _) => {
                found.and_then(|found| found.lease).map_or(0, LeaseId::get).cmp(operand)
            }
        };
        match self.relation {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Less => ordering.is_lt(),
            Relation::Greater => ordering.is_gt(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Set {
        key: Key,
        /// `None` keeps the value. The key must exist then.
        value: Option<Value>,
        lease: Attach,
        /// Returns the key as it was.
        with_before: bool,
    },
    Delete {
        keys: KeySet,
        /// Returns the keys as they were.
        with_before: bool,
    },
    Get(Get),
    Txn(#[serde(deserialize_with = "decode::nested")] Txn),
    /// Adds to a decimal integer, and keeps its lease. A missing key counts as 0.
    Increment {
        key: Key,
        by: i64,
    },
}

/// The lease of a key that is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attach {
    To(Option<LeaseId>),
    /// The key must exist then.
    Unchanged,
}

impl Operation {
    pub fn set(key: Key, value: Value) -> Self {
        Operation::Set { key, value: Some(value), lease: Attach::To(None), with_before: false }
    }

    pub fn delete(keys: KeySet) -> Self {
        Operation::Delete { keys, with_before: false }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    pub keys: KeySet,
    /// Reads an earlier state.
    pub revision: Option<Revision>,
    /// Applies after the filters and the sorting.
    pub limit: Option<u64>,
    /// Keys that are equal in this respect are in ascending order.
    pub sort_by: SortBy,
    pub descending: bool,
    pub detail: Detail,
    /// Filters by [`Versioned::revision`].
    pub changed_in: RangeInclusive<Revision>,
    /// Filters by [`Versioned::created`].
    pub created_in: RangeInclusive<Revision>,
}

impl Get {
    /// All of the keys with their values, in ascending order.
    pub fn new(keys: KeySet) -> Self {
        Self {
            keys,
            revision: None,
            limit: None,
            sort_by: SortBy::Key,
            descending: false,
            detail: Detail::Values,
            changed_in: 0..=Revision::MAX,
            created_in: 0..=Revision::MAX,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortBy {
    Key,
    Revision,
    Created,
    Version,
    Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Detail {
    Values,
    /// The values are empty.
    KeysOnly,
    CountOnly,
}

/// A transaction of one operation.
impl From<Operation> for Txn {
    fn from(operation: Operation) -> Self {
        Self { success: vec![operation], ..Self::default() }
    }
}

impl Txn {
    /// Whether no branch writes.
    pub fn is_read_only(&self) -> bool {
        self.operations().all(|operation| matches!(operation, Operation::Get(_) | Operation::Txn(_)))
    }

    /// The grants for all branches.
    pub fn needs(&self) -> impl Iterator<Item = Need<'_>> {
        let of_operations = self.operations().flat_map(|operation| match operation {
            Operation::Set { key, with_before, .. } => {
                [Some(Need::WriteKey(key)), with_before.then_some(Need::ReadKey(key))]
            }
            Operation::Delete { keys, with_before } => {
                [Some(Need::write(keys)), with_before.then_some(Need::read(keys))]
            }
            Operation::Get(get) => [Some(Need::read(&get.keys)), None],
            Operation::Increment { key, .. } => [Some(Need::WriteKey(key)), Some(Need::ReadKey(key))],
            Operation::Txn(_) => [None, None],
        });
        self.comparisons().map(|compare| Need::read(&compare.keys)).chain(of_operations.flatten())
    }

    /// The leases to which any branch attaches a key.
    pub fn attached_leases(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.operations().filter_map(|operation| match operation {
            Operation::Set { lease: Attach::To(id), .. } => *id,
            _ => None,
        })
    }

    /// Those of all branches, nested ones included, in no particular order.
    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.all().flat_map(Txn::branches)
    }

    pub fn comparisons(&self) -> impl Iterator<Item = &Compare> {
        self.all().flat_map(|txn| &txn.compare)
    }

    fn branches(&self) -> impl Iterator<Item = &Operation> {
        self.success.iter().chain(&self.failure)
    }

    fn children(&self) -> impl Iterator<Item = &Txn> {
        self.branches().filter_map(|operation| match operation {
            Operation::Txn(nested) => Some(nested),
            _ => None,
        })
    }

    /// This transaction and all that are nested in it.
    fn all(&self) -> impl Iterator<Item = &Txn> {
        let mut waiting = Vec::new();
        std::iter::successors(Some(self), move |&txn| {
            waiting.extend(txn.children());
            waiting.pop()
        })
    }

    /// The size of all keys and values.
    pub fn payload_bytes(&self) -> usize {
        let compared = self.comparisons().map(|Compare { keys, operand, .. }| match operand {
            Operand::Value(value) => keys.payload_bytes() + value.len(),
            _ => keys.payload_bytes(),
        });
        let operated = self.operations().map(|operation| match operation {
            Operation::Set { key, value, .. } => key.as_bytes().len() + value.as_ref().map_or(0, Value::len),
            Operation::Delete { keys, .. } | Operation::Get(Get { keys, .. }) => keys.payload_bytes(),
            Operation::Increment { key, .. } => key.as_bytes().len(),
            Operation::Txn(_) => 0,
        });
        compared.chain(operated).sum()
    }

    /// The number of all comparisons and operations.
    pub(crate) fn parts(&self) -> usize {
        self.comparisons().count() + self.operations().count()
    }

    /// See [`Limits::check_txn`](crate::Limits::check_txn).
    pub(crate) fn check(&self, value_bytes_max: usize, list_max: usize) -> Result<(), BadInput> {
        if !self.fits(list_max, TXN_DEPTH_MAX) || self.parts() > txn_parts_max(list_max) {
            return Err(BadInput::TooManyOperations);
        }
        let values = self.operations().filter_map(|operation| match operation {
            Operation::Set { value, .. } => value.as_ref().map(Value::len),
            _ => None,
        });
        let (largest, bytes) = (values.max().unwrap_or(0), self.payload_bytes());
        if largest > value_bytes_max {
            return Err(BadInput::ValueTooLarge { bytes: largest, limit: value_bytes_max });
        }
        // A value may be allowed to exceed a batch. "Compare, then set, else get" must still be possible with it.
        if bytes > BATCH_BYTES_MAX.max(largest + 3 * KEY_BYTES_MAX) {
            return Err(BadInput::BatchTooLarge { bytes });
        }
        self.writes().map(drop)
    }

    /// A nested transaction gets what the longest list of its parent leaves, as in etcd.
    fn fits(&self, items_max: usize, depth_max: usize) -> bool {
        let longest = self.compare.len().max(self.success.len()).max(self.failure.len());
        let (Some(items_max), Some(depth_max)) = (items_max.checked_sub(longest), depth_max.checked_sub(1))
        else {
            return false;
        };
        self.children().all(|nested| nested.fits(items_max, depth_max))
    }

    /// The writes of both branches. An error if two that can run together conflict.
    fn writes(&self) -> Result<Vec<&Operation>, BadInput> {
        let mut writes = Vec::new();
        for branch in [&self.success, &self.failure] {
            let mut earlier = Written::default();
            for (index, operation) in branch.iter().enumerate() {
                let own = match operation {
                    Operation::Get(_) => continue,
                    Operation::Txn(nested) => nested.writes()?,
                    write => vec![write],
                };
                if let Some(key) = own.iter().find_map(|write| earlier.conflict(write)) {
                    return Err(BadInput::DuplicateKey { key: key.escape_ascii().to_string() });
                }
                // Most branches have one operation, and so allocate nothing for this.
                if index + 1 < branch.len() {
                    own.iter().for_each(|write| earlier.add(write));
                }
                writes.extend(own);
            }
        }
        Ok(writes)
    }
}

/// The keys that some operations write.
#[derive(Default)]
struct Written<'t> {
    set: BTreeSet<&'t [u8]>,
    deleted: KeyUnion,
}

impl<'t> Written<'t> {
    fn add(&mut self, write: &'t Operation) {
        match write {
            Operation::Set { key, .. } | Operation::Increment { key, .. } => {
                self.set.insert(key.as_bytes());
            }
            Operation::Delete { keys, .. } => self.deleted.add(keys),
            Operation::Get(_) | Operation::Txn(_) => {}
        }
    }

    /// Returns a key that would be set twice, or both set and deleted.
    fn conflict(&self, write: &'t Operation) -> Option<&'t [u8]> {
        match write {
            Operation::Set { key, .. } | Operation::Increment { key, .. } => {
                Some(key.as_bytes()).filter(|key| self.set.contains(key) || self.deleted.contains(key))
            }
            Operation::Delete { keys: KeySet::One(key), .. } => self.set.get(key.as_bytes()).copied(),
            Operation::Delete { keys: KeySet::Range(bounds), .. } => {
                self.set.range(&bounds.lower[..]..).next().copied().filter(|key| bounds.contains(key))
            }
            Operation::Get(_) | Operation::Txn(_) => None,
        }
    }
}

/// The limits apply to what is in a log already, too: they may be raised, but never lowered.
pub(crate) fn decode_txn<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Txn>, D::Error> {
    let txn = Txn::deserialize(deserializer)?;
    txn.check(VALUE_BYTES_MAX_MAX, TXN_LIST_MAX_MAX).map_err(D::Error::custom)?;
    Ok(Arc::new(txn))
}
