//! Writes a backup, and the changes after it, into an empty store. Values stay in their records: they have no events, and so no
//! unique positions.

use std::collections::BTreeSet;
use std::time::Duration;

use vaultdb_kv::backup::{self, Piece, RestoreStep};
use vaultdb_kv::follow::KeyChange;
use vaultdb_kv::{version, KeySet, Lease, LeaseId, LeaseTerms, Ttl};

use super::store_state::StoreState;
use crate::engine::key_layout::copy_key;
use crate::engine::EngineHandle;
use crate::error::StorageError;
use crate::state::changes::{Change, ChangedKeys, Changes};
use crate::state::leases::LeaseChanges;
use crate::state::record::{HistoryState, Record};
use crate::state::timeline::{Origin, Timeline};
use crate::types::AppliedState;

/// For a lease that a change names, but that had ended when the change was archived. Time for its holder to find the new cluster.
const UNKNOWN_LEASE_TTL: Duration = Duration::from_secs(60);

/// Returns the number of keys.
pub(super) fn restore(
    state: &StoreState,
    target: &AppliedState,
    mut steps: impl Iterator<Item = RestoreStep>,
    time_ms: u64,
) -> Result<u64, StorageError> {
    if target.log_id.is_none() || target.membership.is_none() {
        return Err(StorageError::refused("a restored state needs a log id and a membership"));
    }
    if state.metadata().applied.log_id.is_some() {
        return Err(StorageError::refused("the store is not empty"));
    }
    let mut restoration = Restoration { state, target, keys: 0, maybe_unused: BTreeSet::new() };
    restoration.load(&mut steps)?;
    loop {
        match steps.next() {
            Some(RestoreStep::Leases(granted)) => restoration.grant(granted)?,
            Some(RestoreStep::Changes(changes)) => restoration.change(&changes)?,
            Some(RestoreStep::SegmentEnd) => restoration.drop_unused_leases()?,
            Some(RestoreStep::Complete) => return restoration.finish(time_ms),
            Some(RestoreStep::Backup(_)) | None => return Err(incomplete()),
        }
    }
}

fn incomplete() -> StorageError {
    StorageError::refused("the backup is incomplete")
}

struct Restoration<'s> {
    state: &'s StoreState,
    target: &'s AppliedState,
    keys: u64,
    /// Leases that came with the current segment, or lost a key by it.
    maybe_unused: BTreeSet<LeaseId>,
}

impl Restoration<'_> {
    /// The keys of a backup are sorted, so they go straight into table files, which RocksDB need not compact.
    fn load(&mut self, steps: &mut impl Iterator<Item = RestoreStep>) -> Result<(), StorageError> {
        let EngineHandle::Disk(engine) = self.state.engine() else {
            return Err(StorageError::refused("a store in memory cannot be restored"));
        };
        let (mut files, mut any_key) = (engine.rocks().begin_bulk()?, None);
        loop {
            let Some(RestoreStep::Backup(piece)) = steps.next() else { return Err(incomplete()) };
            match piece {
                Piece::Leases(granted) => {
                    let leases = granted.into_iter().map(|lease| (lease.terms.id, Some(lease))).collect();
                    let leases = LeaseChanges { leases, ..LeaseChanges::default() };
                    self.write(Changes { leases, ..Changes::default() })?;
                }
                Piece::Block(records) => {
                    self.attach(&records)?;
                    self.keys += records.len() as u64;
                    for (key, stored) in records {
                        files.add_record(&key, &stored.into())?;
                        any_key = Some(key);
                    }
                }
                Piece::Header(_) => {}
                Piece::End(_) => break,
            }
        }
        // The store has one range so far. A changed key makes it due for a survey.
        let bulk = files.finish(any_key.into_iter().map(KeySet::One).collect())?;
        self.write(Changes { bulk: Some(bulk), ..Changes::default() })?;
        engine.survey(u64::MAX)
    }

    fn attach(&self, records: &[backup::Record]) -> Result<(), StorageError> {
        let mut leases = LeaseChanges::default();
        for (id, key) in records.iter().filter_map(|(key, stored)| Some((stored.lease?, key))) {
            // A slice would keep its whole block in memory.
            leases.keys.insert((id, copy_key(key.as_bytes())?), true);
            if self.state.leases.read().get(id).is_none() {
                // It ended while the backup was made.
                leases.leases.insert(id, Some(Lease { is_ending: true, ..unknown_lease(id, Ttl::MIN) }));
            }
        }
        match leases.keys.is_empty() {
            true => Ok(()),
            false => self.write(Changes { leases, ..Changes::default() }),
        }
    }

    fn grant(&mut self, granted: Vec<Lease>) -> Result<(), StorageError> {
        let mut leases = LeaseChanges::default();
        for lease in granted {
            if self.state.leases.read().get(lease.terms.id).is_none() {
                self.maybe_unused.insert(lease.terms.id);
            }
            leases.leases.insert(lease.terms.id, Some(lease));
        }
        self.write(Changes { leases, ..Changes::default() })
    }

    /// Only the last change of each key counts.
    fn change(&mut self, changes: &[KeyChange]) -> Result<(), StorageError> {
        let (engine, mut data, mut leases) =
            (self.state.engine(), ChangedKeys::default(), LeaseChanges::default());
        for change in changes.iter().rev() {
            let key = &change.key;
            if data.get(key.as_bytes()).is_some() {
                continue;
            }
            let (old, record) = (engine.record(key.as_bytes(), true)?, change.after().map(Record::from));
            self.keys = self.keys + u64::from(record.is_some()) - u64::from(old.is_some());
            let (from, to) = (old.as_ref().and_then(|old| old.header.lease), change.lease());
            if let Some(id) = from.filter(|_| from != to) {
                leases.keys.insert((id, key.clone()), false);
                self.maybe_unused.insert(id);
            }
            if let Some(id) = to.filter(|_| from != to) {
                leases.keys.insert((id, key.clone()), true);
                if self.state.leases.read().get(id).is_none() {
                    leases.leases.insert(id, Some(unknown_lease(id, Ttl::covering(UNKNOWN_LEASE_TTL))));
                }
            }
            data.add(key.clone(), Change { record, replaced_bytes: old.and_then(|old| old.value_bytes()) });
        }
        self.write(Changes { data, leases, ..Changes::default() })
    }

    /// Changes do not tell when a lease has ended, only that its keys are gone.
    fn drop_unused_leases(&mut self) -> Result<(), StorageError> {
        let mut unused = std::mem::take(&mut self.maybe_unused);
        unused.retain(|id| self.state.leases.read().keys(*id, None).next().is_none());
        let leases = unused.into_iter().map(|id| (id, None)).collect();
        self.write(Changes {
            leases: LeaseChanges { leases, ..LeaseChanges::default() },
            ..Changes::default()
        })
    }

    fn finish(self, time_ms: u64) -> Result<u64, StorageError> {
        let target = self.target;
        let timeline = Timeline::default().beginning_at(Origin { revision: target.revision, time_ms });
        self.write(Changes {
            membership: target.membership.clone(),
            version: Some(target.version),
            terms: target.log_id.iter().map(|id| (id.term, id.index)).collect(),
            timeline: (target.version >= version::HISTORY).then(|| timeline.into()),
            ..Changes::default()
        })?;
        Ok(self.keys)
    }

    fn write(&self, changes: Changes<'_>) -> Result<(), StorageError> {
        self.state.check()?;
        let AppliedState { log_id, revision, version, .. } = *self.target;
        let origin = changes.timeline.as_ref().and_then(|timeline| timeline.origin);
        let time_ms = origin.map_or(0, |origin| origin.time_ms);
        // A backup has no history.
        let history = HistoryState { compacted: revision, time_ms, keys: self.keys, written_bytes: 0 };
        let history = (version >= version::HISTORY).then_some(history);
        let changes = Changes { log_id: log_id.unwrap_or_default(), revision, history, ..changes };
        self.state.write(&self.state.engine(), &mut self.state.metadata(), &changes, true).map(drop)
    }
}

fn unknown_lease(id: LeaseId, ttl: Ttl) -> Lease {
    Lease::new(LeaseTerms { id, ttl, owner: None }, 0, 0)
}
