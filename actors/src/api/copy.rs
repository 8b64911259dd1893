//! Copies and moves keys, in parts of one transaction each (ADR 53).
//!
//! All parts are about the keys that existed at one revision. A copy writes the values of that revision, and a move the current ones.
//! Invariants: no write after that revision is overwritten or dropped, and a part that is repeated changes nothing.

use std::time::Instant;

use vaultdb_kv::limits::{BATCH_BYTES_MAX, TXN_LIST_MAX};
use vaultdb_kv::transaction::{Compare, Operation, Txn};
use vaultdb_kv::{version, Consistency, Key, KeyBounds, KeySet, Limits, Revision, TxnError, Versioned};
use vaultdb_storage::{History, ReadFailure};

use super::tokens;
use super::transactions::{read_history, transact, TxnOptions};
use crate::handle::WorkerHandle;

const PART_KEYS_MAX: usize = TXN_LIST_MAX;
/// A part whose keys have changed between its plan and its write is planned again.
const PART_ATTEMPTS_MAX: usize = 32;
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
}

#[derive(Debug, Default)]
pub struct CopiedPart {
    /// Of [`CopyOrder::revision`].
    pub began_at: Revision,
    /// Of a state that has this part.
    pub revision: Revision,
    /// Includes the keys that had arrived before. A dry run counts all keys of the source.
    pub keys: u64,
    /// These keys stay where they are: the copy of a lock or a registration would have no owner.
    pub leased: u64,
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

/// Plans and writes the next part.
pub async fn copy_part(
    worker: &WorkerHandle,
    mut order: CopyOrder,
    limits: Limits,
    deadline: Instant,
) -> Result<Result<CopiedPart, CopyObstacle>, TxnError> {
    tokens::require_version(worker.state(), ("copies and moves", version::LONG_TXNS), deadline).await?;
    // A move compares and writes two keys for each one.
    let options =
        TxnOptions { limits: Limits { txn_list_max: 2 * PART_KEYS_MAX, ..limits }, ..TxnOptions::default() };
    for _ in 0..PART_ATTEMPTS_MAX {
        let wanted = order.clone();
        let plan = move |history: &History<'_>| match Planner::new(history, &wanted).plan() {
            Ok(planned) => Ok(Ok(planned)),
            Err(Stop::Obstacle(obstacle)) => Ok(Err(obstacle)),
            Err(Stop::Read(failure)) => Err(failure),
        };
        let (txn, part) = match read_history(worker, Consistency::Linearizable.into(), deadline, plan).await?
        {
            Ok(planned) => planned,
            Err(obstacle) => return Ok(Err(obstacle)),
        };
        let done = transact(worker, txn, options.clone(), deadline).await?;
        if done.answer.succeeded {
            return Ok(Ok(CopiedPart { revision: done.revision, ..part }));
        }
        order.revision = Some(part.began_at);
    }
    Ok(Err(CopyObstacle::Contended))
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
    now: Revision,
}

/// What becomes of one key.
enum Step {
    /// Somebody has moved or deleted it since the move began.
    Gone {
        has_arrived: bool,
    },
    Leased,
    Write(Txn),
}

impl<'a> Planner<'a> {
    fn new(history: &'a History<'a>, order: &'a CopyOrder) -> Self {
        let now = history.span().current;
        Self { history, order, began_at: order.revision.unwrap_or(now), now }
    }

    fn plan(&self) -> Result<(Txn, CopiedPart), Stop> {
        let CopyOrder { source, after, .. } = self.order;
        self.history.span().check(self.began_at).map_err(ReadFailure::from)?;
        let remaining = after.as_ref().map_or_else(|| source.clone(), |last| source.after(last));
        let keys = self.first_keys(&remaining, self.began_at)?;
        if keys.is_empty() && after.is_none() {
            return Err(Stop::Obstacle(CopyObstacle::NoSource));
        }
        let (txn, part) = self.fill(keys)?;
        if part.next.is_some() && self.order.revision.is_none() {
            self.check_targets()?;
        }
        if self.order.is_dry_run {
            let keys = self.history.count(&remaining, self.began_at)?;
            return Ok((
                Txn::default(),
                CopiedPart { began_at: self.began_at, keys, ..CopiedPart::default() },
            ));
        }
        Ok((txn, part))
    }

    /// Takes as many of the keys as fit into one transaction.
    fn fill(&self, keys: Vec<Key>) -> Result<(Txn, CopiedPart), Stop> {
        let mut part = CopiedPart { began_at: self.began_at, ..CopiedPart::default() };
        let (mut txn, mut bytes, mut last) = (Txn::default(), 0, None);
        for (index, key) in keys.into_iter().enumerate() {
            let step = self.step(&key)?;
            if let Step::Write(write) = &step {
                bytes += write.payload_bytes();
            }
            if index == PART_KEYS_MAX || (index > 0 && bytes > BATCH_BYTES_MAX) {
                part.next = last;
                break;
            }
            match step {
                Step::Gone { has_arrived } => part.keys += u64::from(has_arrived),
                Step::Leased => part.leased += 1,
                Step::Write(write) => {
                    part.keys += 1;
                    txn.compare.extend(write.compare);
                    txn.success.extend(write.success);
                }
            }
            last = Some(key);
        }
        Ok((txn, part))
    }

    fn step(&self, key: &Key) -> Result<Step, Stop> {
        let CopyOrder { source, target, is_move, .. } = self.order;
        let new_key =
            renamed(key, source, target).ok_or_else(|| Stop::Obstacle(CopyObstacle::BadName(key.clone())))?;
        let existing = self.history.key_at(&new_key, self.now)?;
        let found = self.history.key_at(key, if *is_move { self.now } else { self.began_at })?;
        let Some(found) = found.filter(|found| found.created <= self.began_at) else {
            return Ok(Step::Gone { has_arrived: existing.is_some_and(|new| new.revision > self.began_at) });
        };
        if found.lease.is_some() {
            return Ok(Step::Leased);
        }
        let mut txn =
            Txn { compare: vec![Compare::unchanged(new_key.clone(), existing.as_ref())], ..Txn::default() };
        if self.needs_write(&new_key, existing, &found).map_err(Stop::Obstacle)? {
            txn.success.push(Operation::set(new_key, found.value.clone()));
        }
        if *is_move {
            txn.compare.push(Compare::unchanged(key.clone(), Some(&found)));
            txn.success.push(Operation::delete(KeySet::One(key.clone())));
        }
        Ok(Step::Write(txn))
    }

    /// A target with the same value is no conflict. So the same order goes on where an interrupted one has stopped.
    fn needs_write(
        &self,
        key: &Key,
        existing: Option<Versioned>,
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
        for _ in 0..CHECKED_TARGETS_MAX.div_ceil(PART_KEYS_MAX) {
            let keys = self.first_keys(&unchecked, self.now)?;
            let Some(last) = keys.last() else { break };
            unchecked = unchecked.after(last);
            for key in keys.iter().filter_map(|key| renamed(key, target, source)) {
                self.step(&key)?;
            }
        }
        Ok(())
    }

    /// Returns up to one key more than a part takes.
    fn first_keys(&self, bounds: &KeyBounds, revision: Revision) -> Result<Vec<Key>, ReadFailure> {
        let mut keys = Vec::new();
        self.history.scan(bounds, revision, false, |stored| {
            keys.push(Key::new(stored.item().key.to_vec()).expect("it is stored"));
            Ok(keys.len() <= PART_KEYS_MAX)
        })?;
        Ok(keys)
    }
}

fn renamed(key: &Key, from: &KeyBounds, to: &KeyBounds) -> Option<Key> {
    Key::new([&to.lower[..], key.as_bytes().strip_prefix(&from.lower[..])?].concat()).ok()
}
