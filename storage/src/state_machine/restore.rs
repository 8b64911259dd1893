//! Writes a backup, and the changes after it, into an empty store, in the way in which a standby writes the copy of its source.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::mem::take;
use std::sync::Arc;

use vaultdb_kv::backup::{BackupHeader, Piece, RestoreStep};
use vaultdb_kv::follow::{FollowState, KeyChange};
use vaultdb_kv::limits::COPY_KEYS_MAX;
use vaultdb_kv::settings::ArchiveState;
use vaultdb_kv::{version, Attribution, Key, Lease, LeaseId, Revision, Settings};

use super::key_writes::KeyWrites;
use super::overlay::WriteOverlay;
use super::source_changes::LargeWrite;
use super::store_state::StoreState;
use crate::engine::EngineHandle;
use crate::error::StorageError;
use crate::state::changes::Changes;
use crate::state::leases::LeaseChanges;
use crate::state::record::HistoryState;
use crate::state::timeline::{Origin, Timeline};
use crate::types::AppliedState;

/// Changes are gathered up to this size, because each write creates and syncs files.
const GATHERED_BYTES_MAX: usize = 16 << 20;
/// Memory of a gathered change besides its bytes.
const CHANGE_OVERHEAD_BYTES: usize = 200;
/// With fewer leases that may be unused, the end of a segment is not worth a write.
const MAYBE_UNUSED_MAX: usize = 10_000;

/// Returns the number of keys.
pub(super) fn restore(
    state: &StoreState,
    target: &AppliedState,
    steps: impl Iterator<Item = RestoreStep>,
    time_ms: u64,
) -> Result<u64, StorageError> {
    if target.log_id.is_none() || target.membership.is_none() {
        return Err(StorageError::refused("a restored state needs a log id and a membership"));
    }
    if state.metadata().applied.log_id.is_some() {
        return Err(StorageError::refused("the store is not empty"));
    }
    let EngineHandle::Disk(engine) = state.engine() else {
        return Err(StorageError::refused("a store in memory cannot be restored"));
    };
    let (mut restoration, mut steps) = (Restoration::begin(state, target, time_ms)?, steps.peekable());
    restoration.load(&mut steps)?;
    loop {
        match steps.next() {
            Some(RestoreStep::Leases(granted)) => restoration.grant(granted)?,
            Some(RestoreStep::Changes(changes)) => restoration.gather(changes)?,
            Some(RestoreStep::SegmentEnd) if restoration.maybe_unused.len() < MAYBE_UNUSED_MAX => {}
            Some(RestoreStep::SegmentEnd) => restoration.drop_unused_leases()?,
            Some(RestoreStep::Complete) => break,
            Some(RestoreStep::Backup(_) | RestoreStep::Credentials(_) | RestoreStep::FromArchive) | None => {
                return Err(incomplete())
            }
        }
    }
    restoration.drop_unused_leases()?;
    assert_eq!(state.metadata().applied, *target, "the restore has not reached its target");
    engine.collect_statistics(u64::MAX).map(|()| restoration.history.keys)
}

fn incomplete() -> StorageError {
    StorageError::refused("the backup is incomplete")
}

struct Restoration<'s> {
    state: &'s StoreState,
    target: &'s AppliedState,
    /// Counts the keys, also if the cluster version has no history.
    history: HistoryState,
    /// The large values so far. They need positions of their own.
    numbered: u64,
    /// The revision of the backup if no other follows it, else 0. Its events are missing, so no watch may begin there.
    copied_at: Revision,
    /// The last change of each key, if that is not written yet.
    gathered: BTreeMap<Key, (KeyChange, Attribution)>,
    gathered_bytes: usize,
    /// Leases that came with a segment, or lost a key by it.
    maybe_unused: BTreeSet<LeaseId>,
}

impl<'s> Restoration<'s> {
    /// The cluster version comes first, because it decides how values are stored.
    fn begin(state: &'s StoreState, target: &'s AppliedState, time_ms: u64) -> Result<Self, StorageError> {
        // A backup has no history.
        let history = HistoryState { compacted: target.revision, time_ms, keys: 0, written_bytes: 0 };
        let (gathered, maybe_unused) = Default::default();
        let restoration = Self {
            state,
            target,
            history,
            numbered: 0,
            copied_at: 0,
            gathered,
            gathered_bytes: 0,
            maybe_unused,
        };
        let timeline = Timeline::default().beginning_at(Origin { revision: target.revision, time_ms });
        restoration.write(Changes {
            membership: target.membership.clone(),
            version: Some(target.version),
            terms: target.log_id.iter().map(|id| (id.term, id.index)).collect(),
            timeline: (target.version >= version::HISTORY).then(|| timeline.into()),
            ..Changes::default()
        })?;
        Ok(restoration)
    }

    /// The keys of a backup are sorted, so RocksDB need not compact their files.
    fn load(&mut self, steps: &mut Peekable<impl Iterator<Item = RestoreStep>>) -> Result<(), StorageError> {
        let is_block = |step: &RestoreStep| matches!(step, RestoreStep::Backup(Piece::Block(_)));
        let records =
            |step| if let RestoreStep::Backup(Piece::Block(records)) = step { records } else { Vec::new() };
        loop {
            match steps.next() {
                Some(RestoreStep::Backup(Piece::Header(header))) => self.take_header(&header)?,
                Some(RestoreStep::Backup(Piece::Credentials(_))) => {}
                Some(RestoreStep::Credentials(tokens)) => {
                    self.write(Changes { tokens: Some(tokens), ..Changes::default() })?;
                }
                Some(RestoreStep::FromArchive) => self.mark_as_restored()?,
                Some(RestoreStep::Backup(Piece::Leases(granted))) => self.put_leases(granted)?,
                Some(RestoreStep::Backup(Piece::Block(first))) => {
                    let all = first
                        .into_iter()
                        .chain(std::iter::from_fn(|| steps.next_if(is_block)).flat_map(records));
                    self.copy(
                        all.map(|(key, stored, attribution)| (KeyChange::put(key, stored), attribution)),
                    )?;
                }
                Some(RestoreStep::Backup(Piece::End(_))) => break,
                Some(_) | None => return Err(incomplete()),
            }
        }
        // The numbers then begin again. Those of later changes may, because they belong to other revisions.
        if self.numbered > u64::from(COPY_KEYS_MAX) {
            return Err(StorageError::refused(format!(
                "the backup has more than {COPY_KEYS_MAX} large values"
            )));
        }
        Ok(())
    }

    fn take_header(&mut self, header: &BackupHeader) -> Result<(), StorageError> {
        if header.revision == self.target.revision {
            self.copied_at = header.revision;
        }
        if header.quotas.is_empty() {
            return Ok(());
        }
        let mut settings = Settings::default();
        settings.quotas.by_prefix.clone_from(&header.quotas);
        self.write(Changes { settings: Some(settings.into()), ..Changes::default() })
    }

    fn mark_as_restored(&self) -> Result<(), StorageError> {
        let mut settings = self.state.metadata().settings.clone();
        Arc::make_mut(&mut settings).archive_state = ArchiveState::Restored;
        self.write(Changes { settings: Some(settings), ..Changes::default() })
    }

    fn grant(&mut self, granted: Vec<Lease>) -> Result<(), StorageError> {
        let ids = granted.iter().map(|lease| lease.terms.id);
        self.maybe_unused.extend(ids.filter(|id| self.state.leases.read().get(*id).is_none()));
        self.put_leases(granted)
    }

    fn gather(&mut self, changes: Vec<(KeyChange, Attribution)>) -> Result<(), StorageError> {
        let named = changes.iter().filter_map(|(change, _)| change.lease());
        let unknown = named.filter(|id| self.state.leases.read().get(*id).is_none());
        let unknown = unknown.map(Lease::of_unknown_terms).collect();
        self.grant(unknown)?;
        let engine = self.state.engine();
        for (change, attribution) in changes {
            let from = match self.gathered.get(&change.key) {
                Some((earlier, _)) => earlier.lease(),
                None => engine.get()?.record(change.key.as_bytes(), true)?.and_then(|old| old.header.lease),
            };
            self.maybe_unused.extend(from.filter(|id| Some(*id) != change.lease()));
            self.gathered_bytes += change.bytes() + attribution.text_bytes() + CHANGE_OVERHEAD_BYTES;
            self.gathered.insert(change.key.clone(), (change, attribution));
        }
        match self.gathered_bytes >= GATHERED_BYTES_MAX {
            true => self.write_gathered(),
            false => Ok(()),
        }
    }

    fn write_gathered(&mut self) -> Result<(), StorageError> {
        self.gathered_bytes = 0;
        let gathered = take(&mut self.gathered);
        self.copy(gathered.into_values())
    }

    /// Changes do not tell when a lease has ended, only that its keys are gone.
    fn drop_unused_leases(&mut self) -> Result<(), StorageError> {
        self.write_gathered()?;
        let mut unused = take(&mut self.maybe_unused);
        unused.retain(|id| self.state.leases.read().key_count(*id) == 0);
        self.write_leases(unused.into_iter().map(|id| (id, None)))
    }

    /// The changes have different keys. A lease that is unknown has ended while the backup was made.
    fn copy(&mut self, changes: impl Iterator<Item = (KeyChange, Attribution)>) -> Result<(), StorageError> {
        let state = self.state;
        let (stored, leases) = (state.published.read().reader(true), state.leases.read());
        let mut keys =
            KeyWrites::new(WriteOverlay::new(&stored, None), &leases, &state.metadata(), state.thresholds, 0);
        keys.history = Some(self.history);
        let mut write = LargeWrite::begin(&mut keys, self.target.revision)?;
        // A node of an earlier release may still join a cluster of an earlier version, and could not read an attribution.
        let keeps_attribution = self.target.version >= version::ATTRIBUTION;
        for (change, attribution) in changes {
            let attribution = if keeps_attribution { attribution } else { Attribution::default() };
            write.add_copied(&change, attribution, self.numbered)?;
            let is_large = change.put.is_some_and(|put| put.value.len() >= state.thresholds.blob_bytes_min);
            self.numbered += u64::from(is_large);
        }
        // Should this cluster ever follow another one, the positions of its copy must differ from these.
        let (copied_records, copied_at) = (self.numbered, self.copied_at);
        let follow = Arc::new(FollowState { copied_records, copied_at, ..FollowState::default() });
        let follow = (self.target.version >= version::FOLLOWING).then_some(follow);
        let bulk = write.finish()?;
        let changes = keys.finish(Changes { bulk, follow, ..Changes::default() });
        drop(leases);
        self.history = changes.history.unwrap_or(self.history);
        self.write(changes)
    }

    fn put_leases(&self, leases: Vec<Lease>) -> Result<(), StorageError> {
        self.write_leases(leases.into_iter().map(|lease| (lease.terms.id, Some(lease))))
    }

    fn write_leases(
        &self,
        changed: impl Iterator<Item = (LeaseId, Option<Lease>)>,
    ) -> Result<(), StorageError> {
        let mut leases = LeaseChanges::default();
        leases.leases.extend(changed);
        self.write(Changes { leases, ..Changes::default() })
    }

    fn write(&self, changes: Changes<'_>) -> Result<(), StorageError> {
        self.state.check()?;
        let AppliedState { log_id, revision, version, .. } = *self.target;
        let history = (version >= version::HISTORY).then_some(self.history);
        let changes = Changes { log_id: log_id.unwrap_or_default(), revision, history, ..changes };
        self.state.write(&self.state.engine(), &mut self.state.metadata(), &changes, true).map(drop)
    }
}
