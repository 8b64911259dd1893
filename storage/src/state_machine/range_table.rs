//! What the last comparisons of ranges have found. A range that guards transactions rarely changes, and scanning it for each of them
//! would hold up all later entries.
//!
//! Invariant: a digest that is found is that of the stored keys, so a comparison has the same outcome with and without it.

use std::cell::RefCell;
use std::collections::VecDeque;

use vaultdb_kv::transaction::{Compare, Operand, Relation};
use vaultdb_kv::{KeyBounds, LeaseId, Value, Versioned};

use crate::state::record::Stub;
use crate::state::size::Size;

/// Each written key is compared with the bounds of so many ranges.
const RANGES_MAX: usize = 16;
/// Larger bounds are not kept.
const BOUNDS_BYTES_MAX: usize = 4 << 10;

/// The size of a range, and the lowest and the highest value of each field of its keys.
#[derive(Debug, Clone, Default)]
pub(super) struct RangeDigest {
    pub(super) size: Size,
    extremes: Option<[Versioned; 2]>,
}

impl RangeDigest {
    /// If such a comparison holds for two numbers, it holds for all between them.
    pub(super) fn can_decide(compare: &Compare) -> bool {
        compare.relation != Relation::NotEqual && !matches!(compare.operand, Operand::Value(_))
    }

    pub(super) fn holds(&self, compare: &Compare) -> bool {
        match &self.extremes {
            Some(extremes) => extremes.iter().all(|extreme| compare.holds(Some(extreme))),
            None => compare.holds(None),
        }
    }

    pub(super) fn add(&mut self, key: &[u8], Stub { header, value_bytes, .. }: Stub) {
        self.size += Size::of(key, Some(value_bytes as usize));
        let first = || header.with_value(Value::new());
        let [low, high] = self.extremes.get_or_insert_with(|| [first(), first()]);
        let revision = header.position.revision;
        (low.revision, high.revision) = (low.revision.min(revision), high.revision.max(revision));
        (low.created, high.created) = (low.created.min(header.created), high.created.max(header.created));
        (low.version, high.version) = (low.version.min(header.version), high.version.max(header.version));
        let number = |lease: &Option<LeaseId>| lease.map_or(0, LeaseId::get);
        low.lease = std::cmp::min_by_key(low.lease, header.lease, number);
        high.lease = std::cmp::max_by_key(high.lease, header.lease, number);
    }
}

/// The oldest range comes first.
#[derive(Default)]
pub(super) struct RangeTable(RefCell<VecDeque<(KeyBounds, RangeDigest)>>);

impl RangeTable {
    pub(super) fn get(&self, bounds: &KeyBounds) -> Option<RangeDigest> {
        self.0.borrow().iter().find(|(known, _)| known == bounds).map(|(_, digest)| digest.clone())
    }

    pub(super) fn insert(&self, bounds: &KeyBounds, digest: &RangeDigest) {
        if bounds.lower.len() + bounds.upper.as_ref().map_or(0, Vec::len) > BOUNDS_BYTES_MAX {
            return;
        }
        let mut ranges = self.0.borrow_mut();
        if ranges.len() == RANGES_MAX {
            ranges.pop_front();
        }
        ranges.push_back((bounds.clone(), digest.clone()));
    }

    /// Called for each key that is written or deleted.
    pub(super) fn forget(&mut self, key: &[u8]) {
        self.0.get_mut().retain(|(bounds, _)| !bounds.contains(key));
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::KeySet;

    use super::*;
    use crate::state::record::{Content, Header};

    #[test]
    fn a_key_without_a_lease_lies_between_negative_and_positive_ids() {
        let mut digest = RangeDigest::default();
        for id in [0, 7, -3] {
            let header = Header { lease: LeaseId::new(id), ..Header::plain(1) };
            digest.add(b"key", Stub::new(header, Content::Inline(b"")));
        }
        let holds = |(relation, id)| {
            digest.holds(&Compare {
                keys: KeySet::Range(KeyBounds::default()),
                relation,
                operand: Operand::Lease(id),
            })
        };
        let cases =
            [(Relation::Greater, -4), (Relation::Greater, -3), (Relation::Less, 8), (Relation::Less, 7)];
        assert_eq!(cases.map(holds), [true, false, true, false]);
    }
}
