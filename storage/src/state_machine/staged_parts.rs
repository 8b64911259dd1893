//! Checks the parts that go into the staging area, and writes them at the commit (ADR 33).
//!
//! Invariant: all that the commit needs is checked when a part is staged, because the commit cannot fail halfway. No key changes
//! meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vaultdb_kv::follow::{
    fingerprint, Amended, CopyProgress, FollowOutcome, KeyChange, Staging, StagingKind,
};
use vaultdb_kv::limits::{COPY_KEYS_MAX, DELETE_KEYS_MAX};
use vaultdb_kv::{Key, Revision};

use super::key_writes::KeyWrites;
use super::source_changes;
use crate::engine::key_layout;
use crate::error::{ReadFailure, StorageError};
use crate::history::reader::Reader;
use crate::state::staging::{amendment_name, mark_name, part_name};

/// Leaves room for all later revisions within etcd's signed numbers.
pub(super) const REVISION_MAX: Revision = 1 << 62;

/// The staging area with one more part.
pub(super) struct Extended {
    pub(super) staging: Staging,
    /// Those that are new.
    pub(super) entries: Vec<(Vec<u8>, Bytes)>,
}

pub(super) type Checked = Result<Result<Extended, FollowOutcome>, ReadFailure>;

pub(super) struct StagedParts<'a> {
    pub(super) staging: &'a Staging,
    /// Of the next part.
    pub(super) sequence: u64,
}

impl StagedParts<'_> {
    pub(super) fn stage(
        &self,
        keys: &KeyWrites<'_>,
        changes: &[KeyChange],
        progress: &CopyProgress,
    ) -> Checked {
        let (old, revision) = (self.staging, self.staging.revision);
        let staging = Staging { progress: progress.clone(), ..self.counting(keys, changes)? };
        if !is_next_part(old, &staging, changes) || (revision == keys.revision && !changes.is_empty()) {
            return Ok(Err(FollowOutcome::Invalid));
        }
        if source_changes::limits_leases(keys) && !keys.leases.has_room_for(staging.leased_bytes) {
            return Ok(Err(FollowOutcome::TooManyLeases));
        }
        let mut entries = vec![(part_name(self.sequence), Bytes::from(key_layout::encode(&changes)))];
        if old.kind == StagingKind::Revision {
            if !source_changes::continue_stored_records(keys, changes)? {
                return Ok(Err(FollowOutcome::Diverged { revision }));
            }
            // Keys that ascend cannot repeat. Any others are marked.
            if progress.keys == 0 {
                let mut marks = BTreeSet::new();
                for name in changes.iter().map(|change| self.mark(&change.key)) {
                    if keys.overlay.stored.engine()?.staged(&name)?.is_some() || !marks.insert(name) {
                        return Ok(Err(FollowOutcome::Diverged { revision }));
                    }
                }
                entries.extend(marks.into_iter().map(|name| (name, Bytes::new())));
            }
        }
        Ok(Ok(Extended { staging, entries }))
    }

    /// Keeps the last event of each key. The mark of the key then names this part.
    pub(super) fn amend(&self, keys: &KeyWrites<'_>, until: Revision, events: &[KeyChange]) -> Checked {
        let old = self.staging;
        let Some(source_keys) = old.kind.source_keys() else { return Ok(Err(FollowOutcome::Invalid)) };
        let latest: BTreeMap<_, _> = events.iter().map(|event| (&event.key, event)).collect();
        let changes: Vec<_> = latest.into_values().cloned().collect();
        let last = events.last();
        let amended = Amended {
            latest: old.needed_revision().max(last.map_or(0, |last| last.revision)),
            last_event: match until == old.revision {
                true => old.kind.last_event(),
                false => last.filter(|last| last.revision == until).map(|KeyChange { key, put, .. }| {
                    fingerprint(key.as_bytes(), put.as_ref().map(|put| &put.value))
                }),
            },
        };
        let kind = StagingKind::AmendedCopy { source_keys, amended };
        let staging = Staging { kind, revision: until, ..self.counting(keys, &changes)? };
        let revisions = events.iter().map(|event| event.revision);
        let is_valid = (old.revision..=REVISION_MAX).contains(&until)
            && [old.revision + 1].into_iter().chain(revisions).chain([REVISION_MAX]).is_sorted()
            && staging.changes <= u64::from(COPY_KEYS_MAX)
            && events.iter().all(is_record);
        if !is_valid {
            return Ok(Err(FollowOutcome::Invalid));
        }
        if source_changes::limits_leases(keys) && !keys.leases.has_room_for(staging.leased_bytes) {
            return Ok(Err(FollowOutcome::TooManyLeases));
        }
        let number = Bytes::copy_from_slice(&self.sequence.to_be_bytes());
        let mut entries = vec![(amendment_name(self.sequence), Bytes::from(key_layout::encode(&changes)))];
        entries.extend(changes.iter().map(|change| (self.mark(&change.key), number.clone())));
        Ok(Ok(Extended { staging, entries }))
    }

    /// Passes each staged key once, with its last change. Amendments come last, so that the other keys keep their order.
    pub(super) fn read(
        &self,
        stored: &Reader,
        mut write: impl FnMut(&[KeyChange]) -> Result<(), ReadFailure>,
    ) -> Result<(), ReadFailure> {
        let mut pass = |part: &[u8], mark: Option<&[u8]>| {
            let part: Vec<KeyChange> = key_layout::decode("a staged part", part)?;
            if !matches!(self.staging.kind, StagingKind::AmendedCopy { .. }) {
                return write(&part);
            }
            let mut current = Vec::with_capacity(part.len());
            for change in part {
                if stored.engine()?.staged(&self.mark(&change.key))?.as_deref() == mark {
                    current.push(change);
                }
            }
            write(&current)
        };
        let mut amendments = Vec::new();
        for sequence in self.first()..self.sequence {
            match stored.engine()?.staged(&part_name(sequence))? {
                Some(part) => pass(&part, None)?,
                None => amendments.push(sequence),
            }
        }
        amendments.into_iter().try_for_each(|sequence| {
            let part = stored.engine()?.staged(&amendment_name(sequence))?;
            let part = part.ok_or_else(|| StorageError::corrupt("the staging area", "a part is missing"))?;
            pass(&part, Some(&sequence.to_be_bytes()))
        })
    }

    fn counting(&self, keys: &KeyWrites<'_>, changes: &[KeyChange]) -> Result<Staging, ReadFailure> {
        let old = self.staging;
        Ok(Staging {
            parts: old.parts + 1,
            changes: old.changes + changes.len() as u64,
            bytes: old.bytes + changes.iter().map(|change| change.bytes() as u64).sum::<u64>(),
            leased_bytes: old.leased_bytes + source_changes::newly_leased_bytes(keys, changes)?,
            ..old.clone()
        })
    }

    fn first(&self) -> u64 {
        self.sequence - self.staging.parts
    }

    fn mark(&self, key: &Key) -> Vec<u8> {
        mark_name(self.first(), key)
    }
}

fn is_record(KeyChange { revision, put, .. }: &KeyChange) -> bool {
    put.as_ref().is_none_or(|put| (1..=REVISION_MAX).contains(&put.version) && put.created <= *revision)
}

/// Whether `changes` can lead from `old` to `new`, whatever the keys of the store are.
fn is_next_part(old: &Staging, new: &Staging, changes: &[KeyChange]) -> bool {
    if old.kind == StagingKind::Revision {
        let keeps_order = match new.progress.keys {
            0 => old.progress.keys == 0,
            keys => {
                keys == new.changes && old.progress.after_ascending(changes).as_ref() == Some(&new.progress)
            }
        };
        return keeps_order
            && new.changes <= u64::from(DELETE_KEYS_MAX)
            && changes.iter().all(|change| change.revision == old.revision);
    }
    let keys = || old.progress.last_key.iter().chain(changes.iter().map(|change| &change.key));
    new.changes <= u64::from(COPY_KEYS_MAX)
        && changes.iter().all(|change| change.revision <= old.revision && is_record(change))
        && keys().is_sorted_by(|a, b| a < b)
        && keys().next_back() <= new.progress.last_key.as_ref()
}
