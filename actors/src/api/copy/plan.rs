//! Decides what the next part of a copy or a move writes.
//!
//! All parts are about the keys that existed at one revision. A copy writes the values of that revision, and a move the current ones.
//! The parts themselves may push that revision out of the history. The remaining ones then go by the current state.
//!
//! Invariant: no write after that revision is overwritten or dropped.

use std::ops::RangeInclusive;

use vaultdb_kv::bulk::{Action, Batch, Change, STEPS_MAX};
use vaultdb_kv::transaction::Txn;
use vaultdb_kv::{IdempotencyKey, Key, KeyBounds, Revision, Versioned};
use vaultdb_storage::{History, ReadFailure};

/// This many keys at the target are checked before the first part, so that most conflicts leave nothing half done.
const CHECKED_TARGETS_MAX: usize = 10_000;

#[derive(Debug, Clone)]
pub struct CopyOrder {
    /// Each is one key or a prefix. They do not overlap.
    pub source: KeyBounds,
    pub target: KeyBounds,
    pub is_move: bool,
    pub may_overwrite: bool,
    pub is_dry_run: bool,
    /// `None` is the current one.
    pub revision: Option<Revision>,
    /// The last key of the source that is done.
    pub after: Option<Key>,
    /// Tells a repeated request from that of another client. Each part has its own.
    pub id: Option<IdempotencyKey>,
    /// Whether this may be a repeated request that has no id. Keys that have reached the target then count as its own work.
    pub may_be_repeated: bool,
}

impl CopyOrder {
    /// The revision and `after` are left out, because they may differ when the previous part was repeated.
    pub(super) fn idempotency_key(&self) -> Option<IdempotencyKey> {
        let Self { source, target, is_move, id, .. } = self;
        Some(id.as_ref().filter(|_| !self.is_dry_run)?.derive(&(source, target, is_move)))
    }

    /// A repeated request names the same next one, so the later parts are not applied again either. A dry run begins a new
    /// copy, because it chooses a new revision.
    pub fn next_id(&self) -> IdempotencyKey {
        self.idempotency_key().map_or_else(IdempotencyKey::random, |key| key.derive(&"next"))
    }

    /// The first part of a copy must not replace the revision that it was asked for. A move takes the current values anyway.
    pub(super) fn outlives_its_revision(&self) -> bool {
        self.after.is_some() || self.is_move
    }

    pub(super) fn is_of_one_key(&self) -> bool {
        self.source == KeyBounds::only(&self.source.lower)
    }

    pub(super) fn remaining(&self) -> KeyBounds {
        self.after.as_ref().map_or_else(|| self.source.clone(), |last| self.source.after(last))
    }
}

#[derive(Debug, Default)]
pub struct CopiedPart {
    /// Of [`CopyOrder::revision`].
    pub began_at: Revision,
    /// Of a state that has this part.
    pub revision: Revision,
    /// This count includes the keys whose targets had their values already, but none that were created after the first part. So if it
    /// and `leased` add up to the count of the dry run, no key is missing. A dry run counts all keys of the source.
    pub keys: u64,
    /// These keys stay where they are: the copy of a lock or a registration would have no owner.
    pub leased: u64,
    /// These keys had left the source before their turn, and had not reached the target. The count is `None` if `began_at` is
    /// compacted, because the history then no longer lists them.
    pub missing: Option<u64>,
    /// The value for [`CopyOrder::after`], if there are more keys.
    pub next: Option<Key>,
}

/// Why a part was not written.
#[derive(Debug)]
pub enum CopyObstacle {
    NoSource,
    /// The new name of this key would be too long.
    BadName(Key),
    TargetExists(Key),
    TargetIsLeased(Key),
    TargetHasChanged(Key),
    Contended,
}

pub(super) fn plan_part(
    history: &History<'_>,
    order: &CopyOrder,
) -> Result<Result<(Txn, CopiedPart), CopyObstacle>, ReadFailure> {
    match Planner::new(history, order).plan() {
        Ok(planned) => Ok(Ok(planned)),
        Err(Stop::Obstacle(obstacle)) => Ok(Err(obstacle)),
        Err(Stop::Read(failure)) => Err(failure),
    }
}

enum Stop {
    Read(ReadFailure),
    Obstacle(CopyObstacle),
}

impl From<ReadFailure> for Stop {
    fn from(failure: ReadFailure) -> Self {
        Self::Read(failure)
    }
}

struct Planner<'a> {
    history: &'a History<'a>,
    order: &'a CopyOrder,
    began_at: Revision,
    /// The revision whose keys are taken.
    listed_at: Revision,
    now: Revision,
}

/// What becomes of one key. It is new if it was created after the first part.
enum Step {
    /// Somebody has deleted it or moved it elsewhere since the move began.
    Missing,
    /// Somebody has moved it to the same target since the move began.
    Arrived,
    Leased {
        is_new: bool,
    },
    Write {
        changes: Vec<Change>,
        is_new: bool,
    },
}

impl<'a> Planner<'a> {
    fn new(history: &'a History<'a>, order: &'a CopyOrder) -> Self {
        let span = history.span();
        let began_at = order.revision.unwrap_or(span.current);
        let is_outrun = order.outlives_its_revision() && began_at < span.oldest;
        Self {
            history,
            order,
            began_at,
            listed_at: if is_outrun { span.current } else { began_at },
            now: span.current,
        }
    }

    fn plan(&self) -> Result<(Txn, CopiedPart), Stop> {
        self.history.span().check(self.listed_at).map_err(ReadFailure::from)?;
        let remaining = self.order.remaining();
        let (txn, part) = self.fill(first_keys(self.history, &remaining, self.listed_at)?)?;
        // This is also the answer to a move whose keys another one has taken first.
        if part.keys + part.leased == 0 && part.next.is_none() && self.order.after.is_none() {
            return Err(Stop::Obstacle(CopyObstacle::NoSource));
        }
        if part.next.is_some() && self.order.revision.is_none() {
            self.check_targets()?;
        }
        if self.order.is_dry_run {
            let keys = self.history.count(&remaining, self.listed_at)?;
            let part =
                CopiedPart { began_at: self.began_at, keys, missing: Some(0), ..CopiedPart::default() };
            return Ok((Txn::default(), part));
        }
        Ok((txn, part))
    }

    /// Takes as many of the keys as fit into one transaction.
    fn fill(&self, keys: Vec<Key>) -> Result<(Txn, CopiedPart), Stop> {
        let mut part = CopiedPart { began_at: self.began_at, ..CopiedPart::default() };
        let mut batch = Batch::default();
        let mut missing = 0;
        let mut last = None;
        for key in keys {
            let step = self.step(&key)?;
            let changes = if let Step::Write { changes, .. } = &step { &changes[..] } else { &[] };
            if !batch.try_add(changes) {
                part.next = last;
                break;
            }
            match step {
                Step::Missing => missing += 1,
                // The key counts only if this very request may have moved it before.
                Step::Arrived => part.keys += u64::from(self.order.may_be_repeated),
                Step::Leased { is_new } => part.leased += u64::from(!is_new),
                Step::Write { is_new, .. } => part.keys += u64::from(!is_new),
            }
            last = Some(key);
        }
        part.missing = (self.listed_at == self.began_at).then_some(missing);
        Ok((batch.into_txn(), part))
    }

    fn step(&self, key: &Key) -> Result<Step, Stop> {
        let CopyOrder { source, target, is_move, .. } = self.order;
        let new_key =
            renamed(key, source, target).ok_or_else(|| Stop::Obstacle(CopyObstacle::BadName(key.clone())))?;
        let existing = self.history.key_at(&new_key, self.now)?;
        let found = self.history.key_at(key, if *is_move { self.now } else { self.listed_at })?;
        let Some(found) = found.filter(|found| !is_move || found.created <= self.began_at) else {
            // A key whose lease has ended meanwhile would have stayed anyway, so the folder does not lack it.
            if !self.order.is_of_one_key() && self.was_leased(key)? {
                return Ok(Step::Leased { is_new: false });
            }
            let is_at_target = has_arrived(self.history, key, &new_key, self.began_at..=self.now)?;
            return Ok(if is_at_target { Step::Arrived } else { Step::Missing });
        };
        let is_new = found.created > self.began_at;
        if found.lease.is_some() {
            return Ok(Step::Leased { is_new });
        }
        let needs_write = self.needs_write(&new_key, existing.as_ref(), &found).map_err(Stop::Obstacle)?;
        let action = if needs_write { Action::Set(found.value.clone()) } else { Action::Keep };
        let mut changes = vec![Change::guarded(new_key, existing.as_ref(), action)];
        if *is_move {
            changes.push(Change::guarded(key.clone(), Some(&found), Action::Delete));
        }
        Ok(Step::Write { changes, is_new })
    }

    fn was_leased(&self, key: &Key) -> Result<bool, ReadFailure> {
        let listed = self.history.key_at(key, self.listed_at)?;
        Ok(listed.is_some_and(|listed| listed.lease.is_some() && listed.created <= self.began_at))
    }

    /// A target with the same value is no conflict. So the same order goes on where an interrupted one has stopped.
    fn needs_write(
        &self,
        key: &Key,
        existing: Option<&Versioned>,
        new: &Versioned,
    ) -> Result<bool, CopyObstacle> {
        match existing {
            Some(old) if old.lease.is_some() => Err(CopyObstacle::TargetIsLeased(key.clone())),
            Some(old) if old.value == new.value => Ok(false),
            Some(_) if !self.order.may_overwrite => Err(CopyObstacle::TargetExists(key.clone())),
            Some(old) if old.revision > self.began_at => Err(CopyObstacle::TargetHasChanged(key.clone())),
            Some(_) | None => Ok(true),
        }
    }

    fn check_targets(&self) -> Result<(), Stop> {
        let CopyOrder { source, target, .. } = self.order;
        let mut unchecked = target.clone();
        for _ in 0..CHECKED_TARGETS_MAX.div_ceil(STEPS_MAX) {
            let keys = first_keys(self.history, &unchecked, self.now)?;
            let Some(last) = keys.last() else { break };
            unchecked = unchecked.after(last);
            for key in keys.iter().filter_map(|key| renamed(key, target, source)) {
                self.step(&key)?;
            }
        }
        Ok(())
    }
}

/// Returns whether the target held the last value of the source at the revision that removed the source. The source must be gone at the end
/// of `revisions`. If it did not exist at their start, or that is compacted, the key has not arrived.
pub(super) fn has_arrived(
    history: &History<'_>,
    source: &Key,
    target: &Key,
    revisions: RangeInclusive<Revision>,
) -> Result<bool, ReadFailure> {
    let (began_at, mut gone_at) = revisions.into_inner();
    if began_at < history.span().oldest {
        return Ok(false);
    }
    let Some(mut last) = history.key_at(source, began_at)? else { return Ok(false) };
    // A key that was created again counts as another one. So the source is removed only once, and a bisection finds that revision.
    let mut present_at = began_at;
    while gone_at - present_at > 1 {
        let middle = present_at.midpoint(gone_at);
        match history.key_at(source, middle)?.filter(|found| found.created <= began_at) {
            Some(found) => {
                last = found;
                present_at = middle;
            }
            None => gone_at = middle,
        }
    }
    Ok(history
        .key_at(target, gone_at)?
        .is_some_and(|found| found.value == last.value && found.lease.is_none()))
}

/// Returns up to one key more than a part takes.
pub(super) fn first_keys(
    history: &History<'_>,
    bounds: &KeyBounds,
    revision: Revision,
) -> Result<Vec<Key>, ReadFailure> {
    let mut keys = Vec::new();
    history.scan(bounds, revision, false, |stored| {
        keys.push(Key::new(stored.item().key.to_vec()).expect("it is stored"));
        Ok(keys.len() <= STEPS_MAX)
    })?;
    Ok(keys)
}

pub(super) fn renamed(key: &Key, from: &KeyBounds, to: &KeyBounds) -> Option<Key> {
    Key::new([&to.lower[..], key.as_bytes().strip_prefix(&from.lower[..])?].concat()).ok()
}
