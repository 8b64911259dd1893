//! Plans the transactions of a change to many keys: an undo, an import, a copy or a move.
//!
//! The caller describes each [`Change`], takes the changes in the order of each [`Pass`], and fills one [`Batch`] after the other.
//! Invariant: a batch fits into one transaction, which writes nothing if a guarded key has changed.

use crate::key::{Key, Value, Versioned};
use crate::key_set::KeySet;
use crate::limits::{BATCH_BYTES_MAX, TXN_LIST_MAX};
use crate::quota::WriteOrder;
use crate::transaction::{Compare, Operand, Operation, Relation, Txn};
use crate::Revision;

/// A batch has at most this many steps.
pub const STEPS_MAX: usize = TXN_LIST_MAX;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Set(Value),
    Delete,
    /// The key is only guarded.
    Keep,
}

impl Action {
    /// Gives a key this value. `None` means that the key does not exist.
    pub fn restore(value: Option<Value>) -> Self {
        value.map_or(Self::Delete, Self::Set)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Key,
    /// The key must still have this revision, which is 0 if it did not exist. With `None`, any state is replaced.
    pub guard: Option<Revision>,
    pub action: Action,
}

/// What has become of a planned change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Open,
    /// The key has changed, and has the planned value. An attempt whose response was lost may have written it.
    Done,
    /// Somebody has given the key another value, which must stay.
    Conflict,
}

impl Change {
    /// The change applies only while the key is as it was `seen`.
    pub fn guarded(key: Key, seen: Option<&Versioned>, action: Action) -> Self {
        Self { key, guard: Some(seen.map_or(0, |seen| seen.revision)), action }
    }

    /// `current` has the revision and the value of the key, if it exists.
    pub fn progress(&self, current: Option<(Revision, &Value)>) -> Progress {
        let (revision, value) = current.unzip();
        if self.guard.is_none_or(|guard| guard == revision.unwrap_or(0)) {
            Progress::Open
        } else if self.action == Action::restore(value.cloned()) {
            Progress::Done
        } else {
            Progress::Conflict
        }
    }

    /// Counts as [`Txn::payload_bytes`] does.
    fn bytes(&self) -> usize {
        let key_bytes = self.key.as_bytes().len();
        let guard_bytes = if self.guard.is_some() { key_bytes } else { 0 };
        match &self.action {
            Action::Set(value) => guard_bytes + key_bytes + value.len(),
            Action::Delete => guard_bytes + key_bytes,
            Action::Keep => guard_bytes,
        }
    }
}

/// The changes of one transaction. It consists of *steps*, each of which has the changes for one key of the source.
#[derive(Debug, Clone)]
pub struct Batch {
    changes: Vec<Change>,
    steps: usize,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Batch {
    fn default() -> Self {
        Self::with_bytes_max(BATCH_BYTES_MAX)
    }
}

impl Batch {
    pub fn with_bytes_max(bytes_max: usize) -> Self {
        assert!(bytes_max <= BATCH_BYTES_MAX, "a node would refuse the batch");
        Self { changes: Vec::new(), steps: 0, bytes: 0, bytes_max }
    }

    /// Adds all changes of a step, or returns `false` and adds none. A key that is skipped is a step without changes, so that the
    /// work for one batch is limited, too.
    #[must_use]
    pub fn try_add(&mut self, step: &[Change]) -> bool {
        self.try_add_with(step, 0)
    }

    /// Like [`Batch::try_add`], for a step to which the caller will add reads of this size.
    #[must_use]
    pub fn try_add_with(&mut self, step: &[Change], read_bytes: usize) -> bool {
        let bytes = self.bytes + step.iter().map(Change::bytes).sum::<usize>() + read_bytes;
        // A node may allow a single value that is larger than a batch, so the first step always fits.
        if self.steps == STEPS_MAX || (self.steps > 0 && bytes > self.bytes_max) {
            return false;
        }
        self.changes.extend_from_slice(step);
        self.steps += 1;
        self.bytes = bytes;
        true
    }

    /// Whether its only step is larger than a batch.
    pub fn is_oversized(&self) -> bool {
        self.bytes > self.bytes_max
    }

    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub fn into_txn(self) -> Txn {
        let mut txn = Txn::default();
        for Change { key, guard, action } in self.changes {
            if let Some(revision) = guard {
                let operand = Operand::Revision(revision.cast_signed());
                txn.compare.push(Compare {
                    keys: KeySet::One(key.clone()),
                    relation: Relation::Equal,
                    operand,
                });
            }
            match action {
                Action::Set(value) => txn.success.push(Operation::set(key, value)),
                Action::Delete => txn.success.push(Operation::delete(KeySet::One(key))),
                Action::Keep => {}
            }
        }
        txn
    }
}

/// Divides changes that do not depend on each other, and keeps their order.
pub fn batches(changes: impl IntoIterator<Item = Change>, bytes_max: usize) -> impl Iterator<Item = Batch> {
    let mut changes = changes.into_iter().peekable();
    std::iter::from_fn(move || {
        changes.peek()?;
        let mut batch = Batch::with_bytes_max(bytes_max);
        while changes.next_if(|change| batch.try_add(std::slice::from_ref(change))).is_some() {}
        Some(batch)
    })
}

/// Returns how many of the changes set a value, and how many delete a key.
pub fn count_writes(changes: &[Change]) -> (u64, u64) {
    let sets = changes.iter().filter(|change| matches!(change.action, Action::Set(_))).count();
    let deletes = changes.iter().filter(|change| change.action == Action::Delete).count();
    (sets as u64, deletes as u64)
}

/// One walk over the changes. If a quota has no room for both the old and the new values, a first pass makes room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    All,
    Shrink,
    Grow,
}

impl Pass {
    pub fn all_for(order: WriteOrder) -> &'static [Self] {
        match order {
            WriteOrder::Any => &[Self::All],
            WriteOrder::ShrinkFirst => &[Self::Shrink, Self::Grow],
        }
    }

    /// The arguments are sizes of a value. A key that does not exist has `None`, and is smaller than an empty one.
    pub fn takes(self, old: Option<usize>, new: Option<usize>) -> bool {
        match self {
            Self::All => true,
            Self::Shrink => new <= old,
            Self::Grow => new > old,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX_MAX};
    use crate::quota::{Forecast, Quota};

    /// The keys differ. Some keys and values have the largest size that is allowed.
    fn changes() -> impl Strategy<Value = Vec<Change>> {
        let zeros = Value::from(vec![0; VALUE_BYTES_MAX_MAX]);
        let value_bytes =
            prop_oneof![300 => 0..100_usize, 10 => 0..BATCH_BYTES_MAX, 1 => Just(VALUE_BYTES_MAX_MAX)];
        let set = value_bytes.prop_map(move |bytes| Action::Set(zeros.slice(..bytes)));
        let action = prop_oneof![set, Just(Action::Delete), Just(Action::Keep)];
        let key_bytes = prop_oneof![9 => 4..20_usize, 1 => Just(KEY_BYTES_MAX)];
        vec((key_bytes, option::of(0..3_u64), action), 0..400).prop_map(|drawn| {
            let change = |(number, (width, guard, action))| Change { key: key(number, width), guard, action };
            drawn.into_iter().enumerate().map(change).collect()
        })
    }

    fn key(number: usize, width: usize) -> Key {
        Key::new(format!("{number:0width$}")).expect("valid")
    }

    proptest! {
        #[test]
        fn each_change_is_in_one_batch_that_is_full_and_that_a_node_accepts(changes in changes()) {
            let mut rest = &changes[..];
            for batch in batches(changes.clone(), BATCH_BYTES_MAX) {
                let (taken, later) = rest.split_at(batch.changes().len());
                prop_assert!(!taken.is_empty() && taken == batch.changes());
                rest = later;
                let txn = batch.into_txn();
                prop_assert_eq!(txn.check(VALUE_BYTES_MAX_MAX, TXN_LIST_MAX), Ok(()));
                let has_room = |next: &Change| txn.payload_bytes() + next.bytes() <= BATCH_BYTES_MAX;
                prop_assert!(taken.len() == STEPS_MAX || !rest.first().is_some_and(has_room));
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn a_step_is_never_divided(changes in changes()) {
            let mut batch = Batch::default();
            let steps = changes.as_chunks::<2>().0.iter().take_while(|step| batch.try_add(*step)).count();
            prop_assert!(batch.changes() == &changes[..2 * steps]);
        }

        #[test]
        fn a_guard_holds_exactly_while_its_change_is_open(seen in 0..3_u64, now in 0..3_u64, planned in option::of(0..3_u8)) {
            let state = |revision| (revision > 0).then(|| Versioned::new(vec![revision as u8].into(), revision));
            let planned = planned.map(|byte| Value::from(vec![byte]));
            let change = Change::guarded(key(0, 1), state(seen).as_ref(), Action::restore(planned.clone()));
            let current = state(now);
            let progress = change.progress(current.as_ref().map(|current| (current.revision, &current.value)));
            let txn = batches([change], BATCH_BYTES_MAX).next().expect("one").into_txn();
            prop_assert_eq!(txn.compare[0].holds(current.as_ref()), seen == now);
            prop_assert_eq!(progress == Progress::Open, seen == now);
            prop_assert_eq!(progress == Progress::Done, seen != now && current.map(|current| current.value) == planned);
        }

        #[test]
        fn the_passes_take_each_write_once_and_never_exceed_a_quota_that_the_result_fits(
            writes in vec((option::of(0..50_usize), option::of(0..50_usize)), 1..20),
            spare_bytes in 0..100_u64,
        ) {
            let bytes = |size: Option<usize>| size.map_or(0, |size| size as u64 + 1);
            let mut used: u64 = writes.iter().map(|(old, _)| bytes(*old)).sum();
            let result: u64 = writes.iter().map(|(_, new)| bytes(*new)).sum();
            let bytes_max = used.max(result) + spare_bytes;
            let mut forecast = Forecast::default();
            forecast.add_quota(String::new(), Quota { bytes_max: Some(bytes_max), keys_max: None }, used, 0);
            writes.iter().for_each(|(old, new)| forecast.add_write(b"k", *old, *new));
            let mut taken = 0;
            for pass in Pass::all_for(forecast.order().expect("the result fits")) {
                for (old, new) in writes.iter().filter(|(old, new)| pass.takes(*old, *new)) {
                    used = used + bytes(*new) - bytes(*old);
                    taken += 1;
                    prop_assert!(used <= bytes_max);
                }
            }
            prop_assert_eq!((taken, used), (writes.len(), result));
        }
    }
}
