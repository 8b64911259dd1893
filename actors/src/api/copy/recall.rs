//! Rebuilds the report of a part that an earlier request with the same id has applied.
//!
//! Invariant: the report counts each key that the part has written, whatever has become of its source since.

use std::collections::BTreeMap;

use vaultdb_kv::bulk::STEPS_MAX;
use vaultdb_kv::{Key, KeySet, Revision, Value, Versioned};
use vaultdb_storage::{History, ReadFailure};

use super::plan::{first_keys, has_arrived, renamed, CopiedPart, CopyObstacle, CopyOrder};

/// The part has led from the state at `before` to that at `revision`. They are equal if it wrote nothing.
pub(super) fn recall_part(
    history: &History<'_>,
    order: &CopyOrder,
    before: Revision,
    revision: Revision,
) -> Result<Result<CopiedPart, CopyObstacle>, ReadFailure> {
    let began_at = order.revision.map_or(before, |given| given.min(before));
    let listed_at = if began_at < history.span().oldest { before } else { began_at };
    let recall = Recall { history, order, began_at, listed_at, before, revision };
    match order.is_of_one_key() {
        true => recall.of_key().map(Ok),
        false => recall.of_folder(),
    }
}

struct Recall<'a> {
    history: &'a History<'a>,
    order: &'a CopyOrder,
    began_at: Revision,
    /// This equals `began_at` for as long as the history has that revision.
    listed_at: Revision,
    before: Revision,
    revision: Revision,
}

impl Recall<'_> {
    fn empty_report(&self) -> CopiedPart {
        let missing = (self.listed_at == self.began_at).then_some(0);
        CopiedPart { began_at: self.began_at, revision: self.revision, missing, ..CopiedPart::default() }
    }

    fn of_key(&self) -> Result<CopiedPart, ReadFailure> {
        let key = Key::new(self.order.source.lower.clone()).expect("it was given as a key");
        let is_leased =
            self.before == self.revision && self.source(&key)?.is_some_and(|found| found.lease.is_some());
        Ok(CopiedPart { keys: (!is_leased).into(), leased: is_leased.into(), ..self.empty_report() })
    }

    fn of_folder(&self) -> Result<Result<CopiedPart, CopyObstacle>, ReadFailure> {
        let mut part = self.empty_report();
        let written = self.written()?;
        for (key, value) in &written {
            // Without its revision, a copy also takes the keys that were created since. They do not count.
            let is_new = |found: Versioned| found.created > self.began_at && Some(found.value) == *value;
            part.keys += u64::from(!self.source(key)?.is_some_and(is_new));
        }
        let mut last = written.keys().next_back().cloned();
        let listed = first_keys(self.history, &self.order.remaining(), self.listed_at)?;
        let mut gone = Vec::new();
        for key in listed.into_iter().take(STEPS_MAX).filter(|key| !written.contains_key(key)) {
            let Some(found) = self.source(&key)? else {
                gone.push(key);
                continue;
            };
            // After its last write, the part has covered the keys that needed none.
            if last.as_ref().is_none_or(|last| key > *last) {
                if self.needs_write(&key, &found)? {
                    break;
                }
                last = Some(key);
            }
            // Keys that were created since the copy began are not part of it.
            if found.created > self.began_at {
                continue;
            }
            match found.lease {
                Some(_) => part.leased += 1,
                None => part.keys += u64::from(!self.order.is_move),
            }
        }
        // Without a last key, the part wrote nothing, and its source changed before it was applied.
        let Some(last) = last else { return Ok(Err(CopyObstacle::Contended)) };
        if let Some(missing) = &mut part.missing {
            // The next part begins after `last`, and counts the keys that are gone from there on.
            for key in gone.iter().filter(|key| **key < last) {
                *missing += u64::from(!self.has_arrived(key)?);
            }
        }
        let is_complete =
            first_keys(self.history, &self.order.source.after(&last), self.listed_at)?.is_empty();
        Ok(Ok(CopiedPart { next: (!is_complete).then_some(last), ..part }))
    }

    /// Returns the keys of the source for which the part has written. Those of a copy come with the value.
    fn written(&self) -> Result<BTreeMap<Key, Option<Value>>, ReadFailure> {
        let CopyOrder { source, target, is_move, .. } = self.order;
        // A part need not write a target that has its value already, but a move always deletes the source.
        let changed = if *is_move { source } else { target };
        let mut written = BTreeMap::new();
        let mut rest = changed.clone();
        loop {
            // A page of a diff can end early, because it also counts the values that were replaced.
            let (page, has_more) =
                self.history.diff(&KeySet::Range(rest), self.before, self.revision, STEPS_MAX)?;
            let next = page.last().filter(|_| has_more).map(|last| changed.after(&last.key));
            for change in page {
                let value = change.after.map(|new| new.value);
                written.extend(renamed(&change.key, changed, source).map(|key| (key, value)));
            }
            match next {
                Some(next) => rest = next,
                None => return Ok(written),
            }
        }
    }

    /// Returns a key of the source as the part has counted it.
    fn source(&self, key: &Key) -> Result<Option<Versioned>, ReadFailure> {
        let listed = self.history.key_at(key, self.listed_at)?;
        if !self.order.is_move {
            return Ok(listed);
        }
        let current = self.history.key_at(key, self.before)?.filter(|found| found.created <= self.began_at);
        Ok(current.or(listed.filter(|ended| ended.lease.is_some())))
    }

    fn has_arrived(&self, key: &Key) -> Result<bool, ReadFailure> {
        let Some(new_key) = renamed(key, &self.order.source, &self.order.target) else { return Ok(false) };
        has_arrived(self.history, key, &new_key, self.began_at..=self.before)
    }

    fn needs_write(&self, key: &Key, found: &Versioned) -> Result<bool, ReadFailure> {
        let Some(new_key) = renamed(key, &self.order.source, &self.order.target) else { return Ok(true) };
        let has_copy =
            self.history.key_at(&new_key, self.revision)?.is_some_and(|copy| copy.value == found.value);
        Ok(found.lease.is_none() && (self.order.is_move || !has_copy))
    }
}
