//! The directory `<data-dir>/snapshots`, which holds at most one complete snapshot.
//!
//! ```text
//! <id>/           the current snapshot: database files and META; <id>~<n>/ if the name was taken
//! making-<n>/     a snapshot that is being built
//! incoming-<n>/   a snapshot that is being received, or was received but not installed; described by OFFER
//! ```
//! Opening the directory removes all of the second kind and keeps at most one of each other kind.
//!
//! Invariant: a snapshot gets its final name only once it is complete.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rocksdb::Options;
use vaultdb_kv::failpoint;

use super::checksums::ChecksumCache;
use super::content::{Snapshot, Source};
use super::description::{self, SnapshotMeta};
use super::partial::{self, PartialSlot, PartialSnapshot};
use super::receiver::SnapshotReceiver;
use crate::disk_space::measure_volume;
use crate::durable_fs::{self, OwnedDir};
use crate::engine::rocksdb::database::RocksEngine;
use crate::engine::write_behind::WriteBehindEngine;
use crate::error::StorageError;
use crate::types::{AppliedState, LogId, Throttle};

pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
const MAKING: &str = "making-";
const INCOMING: &str = "incoming-";
const NAME_BYTES_MAX: usize = 128;

pub(crate) struct SnapshotDir {
    dir: PathBuf,
    pub(crate) options: Arc<Options>,
    /// The number of the next temporary directory.
    next: AtomicU64,
    current: Mutex<Option<Snapshot>>,
    partial: PartialSlot,
    checksums: ChecksumCache,
}

impl SnapshotDir {
    /// Keeps the newest complete snapshot and the newest partial one, and removes everything else. A snapshot beyond
    /// `applied`, the state of the data, does not belong to the data. If a description cannot be read, opening fails,
    /// since its snapshot may be complete.
    pub(crate) fn open(
        dir: PathBuf,
        options: Arc<Options>,
        applied: Option<LogId>,
    ) -> Result<Self, StorageError> {
        durable_fs::create_dir(&dir)?;
        let mut newest: Option<(SnapshotMeta, PathBuf)> = None;
        let partial = PartialSlot::default();
        let mut next = 1;
        for name in durable_fs::names(&dir)? {
            let path = dir.join(&name);
            if let Some(number) = name.strip_prefix(INCOMING) {
                // A new directory must not get the name of one that is kept.
                next = next.max(number.parse().map_or(0, |number: u64| number.saturating_add(1)));
                keep_if_newer(&partial, OwnedDir::new(path, false), applied)?;
                continue;
            }
            let meta = match name.starts_with(MAKING) {
                true => None,
                false => description::read_complete(&path)?.filter(|meta| meta.applied.log_id <= applied),
            };
            let outdated = match meta {
                Some(meta) if newest.as_ref().is_none_or(|(n, _)| n.applied.log_id < meta.applied.log_id) => {
                    newest.replace((meta, path)).map(|(_, older)| older)
                }
                Some(_) | None => Some(path),
            };
            if let Some(outdated) = outdated {
                durable_fs::remove_leftover(&outdated);
            }
        }
        let checksums = ChecksumCache::default();
        let current = newest.map(|(meta, path)| {
            checksums.set(&path, &meta);
            Snapshot::new(meta, Source::Directory(OwnedDir::new(path, true)))
        });
        let next = AtomicU64::new(next);
        let current = Mutex::new(current);
        Ok(Self { dir, options, next, current, partial, checksums })
    }

    /// Checks that this release can read all descriptions, without changing a file.
    pub(crate) fn check_formats(dir: &Path) -> Result<(), StorageError> {
        // The first start may have ended before it created the directory.
        let names = if dir.is_dir() { durable_fs::names(dir)? } else { Vec::new() };
        for path in names.iter().map(|name| dir.join(name)) {
            description::read(&path, &description::META)?;
            description::read(&path, &description::OFFER)?;
        }
        Ok(())
    }

    /// Returns the newest snapshot in a directory that is not open. Its files are not checked.
    pub(crate) fn find_newest(dir: &Path) -> Result<Option<Snapshot>, StorageError> {
        let mut found = Vec::new();
        let names = if dir.is_dir() { durable_fs::names(dir)? } else { Vec::new() };
        for name in names.iter().filter(|name| !name.starts_with(MAKING) && !name.starts_with(INCOMING)) {
            let path = dir.join(name);
            let meta: Option<SnapshotMeta> = description::META.load(&path)?;
            found.extend(meta.map(|meta| Snapshot::new(meta, Source::Directory(OwnedDir::new(path, true)))));
        }
        Ok(found.into_iter().max_by_key(|snapshot| snapshot.meta().applied.log_id))
    }

    /// Gives up the files of a damaged snapshot. Returns whether it was the current one.
    pub(crate) fn discard(&self, damaged: &Snapshot) -> bool {
        let is_current = self.is_current(damaged);
        if is_current {
            // A table may have changed where RocksDB never reads it. Its old checksum would spoil each later snapshot.
            let without_files = self.keep_only(damaged.meta().applied.clone());
            self.checksums.set(&self.dir, without_files.meta());
        }
        is_current
    }

    fn is_current(&self, snapshot: &Snapshot) -> bool {
        self.current().is_some_and(|current| Arc::ptr_eq(&current.source, &snapshot.source))
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.current.lock().clone()
    }

    /// Builds a snapshot of the engine's state and makes it the current one.
    pub(crate) fn build(&self, engine: &WriteBehindEngine) -> Result<Snapshot, StorageError> {
        let copy = OwnedDir::new(self.temporary(MAKING)?, false);
        let path = copy.path();
        let applied = engine.write_buffered()?.checkpoint(&path)?;
        failpoint::reach("build-checkpointed");
        let mut files = Vec::new();
        for name in durable_fs::names(&path)? {
            durable_fs::sync(&path.join(&name))?;
            files.push(self.checksums.describe(&path, name)?);
        }
        let meta = SnapshotMeta { id: new_id(&applied), applied, files };
        description::META.save(&path, &meta)?;
        let snapshot = Snapshot::new(meta, Source::Directory(copy));
        self.make_current(&snapshot)?;
        Ok(snapshot)
    }

    /// Verifies the checksums of the engine's files in a copy, since the engine's block cache would hide the disk. The
    /// engine is released before the copy is read, so that it can be replaced meanwhile.
    pub(crate) fn scrub_engine(
        &self,
        engine: Arc<WriteBehindEngine>,
        throttle: Throttle<'_>,
    ) -> Result<bool, StorageError> {
        let copy = OwnedDir::new(self.temporary(MAKING)?, false);
        engine.rocks().check_manifest()?;
        engine.write_buffered()?.checkpoint(&copy.path())?;
        drop(engine);
        RocksEngine::scrub(&self.options, &copy.path(), throttle)
    }

    /// Starts to receive a snapshot, with the files that are already here.
    pub(crate) fn receive(&self, meta: SnapshotMeta) -> Result<SnapshotReceiver, StorageError> {
        let kept = self.partial.lock().take();
        let partial = match kept {
            Some(kept) => kept,
            None => {
                let path = self.temporary(INCOMING)?;
                durable_fs::create_dir(&path)?;
                PartialSnapshot::new(OwnedDir::new(path, false))
            }
        };
        let partial = partial.resume_with(meta)?;
        Ok(SnapshotReceiver::into_directory(partial, self.partial.clone(), self.options.clone()))
    }

    /// Gives the snapshot its final name. The previous one is removed with its last reader.
    pub(crate) fn make_current(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        let Source::Directory(dir) = &*snapshot.source else {
            return Err(StorageError::refused("the snapshot is from an in-memory node"));
        };
        if self.is_current(snapshot) {
            return Ok(());
        }
        dir.rename(self.final_name(&snapshot.meta().id))?;
        dir.set_keep(true);
        dir.with_path(|path| self.checksums.set(path, snapshot.meta()));
        // A leader only sends snapshots that are newer than the current one.
        let applied = snapshot.meta().applied.log_id;
        let outdated = self.partial.lock().take_if(|partial| partial.meta.applied.log_id <= applied);
        if let Some(outdated) = outdated {
            outdated.discard();
        }
        self.replace_current(snapshot.clone());
        Ok(())
    }

    /// Makes a snapshot without files the current one. The engine must have that state durably.
    pub(crate) fn keep_only(&self, applied: AppliedState) -> Snapshot {
        let meta = SnapshotMeta { id: new_id(&applied), applied, files: Vec::new() };
        let snapshot = Snapshot::new(meta, Source::None);
        self.replace_current(snapshot.clone());
        snapshot
    }

    fn replace_current(&self, snapshot: Snapshot) {
        // `raft` waits for this lock, so no file is touched under it.
        let before = self.current.lock().replace(snapshot);
        if let Some(Source::Directory(before)) = before.as_ref().map(|before| &*before.source) {
            before.set_keep(false);
        }
    }

    /// Measures the free space of the file system.
    pub(crate) fn free_bytes(&self) -> Result<u64, StorageError> {
        let space = measure_volume(&self.dir).map_err(StorageError::io("cannot measure the free space"))?;
        Ok(space.free_bytes)
    }

    /// Returns an unused path for a snapshot. Its id may be taken, because the same snapshot may have been received before.
    fn final_name(&self, id: &str) -> PathBuf {
        let mut path = self.dir.join(id);
        while path.exists() {
            path = self.dir.join(format!("{id}~{}", self.next.fetch_add(1, Ordering::Relaxed)));
        }
        path
    }

    /// Returns a new temporary path. It creates the directory of the snapshots again if that was deleted.
    fn temporary(&self, prefix: &str) -> Result<PathBuf, StorageError> {
        durable_fs::create_dir(&self.dir)?;
        Ok(self.dir.join(format!("{prefix}{}", self.next.fetch_add(1, Ordering::Relaxed))))
    }
}

/// Removes what was received of snapshots from a directory that is not open.
pub fn remove_incoming_snapshots(dir: &Path) {
    for name in durable_fs::names(dir).unwrap_or_default() {
        if name.starts_with(INCOMING) {
            durable_fs::remove_leftover(&dir.join(name));
        }
    }
}

/// Returns a snapshot id that is unique in the cluster.
pub(crate) fn new_id(applied: &AppliedState) -> String {
    let LogId { term, index } = applied.log_id.unwrap_or_default();
    // The time distinguishes snapshots of different nodes; no decision depends on it.
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos());
    format!("{term}-{index}-{clock:x}")
}

/// Checks that the names in a description from another node are safe to use as file names.
pub(crate) fn check_names(meta: &SnapshotMeta) -> Result<(), StorageError> {
    let is_reserved = meta.id.starts_with(MAKING) || meta.id.starts_with(INCOMING);
    if is_reserved || !is_plain_name(&meta.id) {
        return Err(StorageError::refused(format!("\"{}\" is not a snapshot id", meta.id.escape_debug())));
    }
    let mut seen = std::collections::HashSet::new();
    for file in &meta.files {
        let is_reserved =
            [description::META, description::OFFER].iter().any(|own| file.name.starts_with(own.name));
        if is_reserved || !is_plain_name(&file.name) || !seen.insert(&file.name) {
            let name = file.name.escape_debug();
            return Err(StorageError::refused(format!("\"{name}\" cannot be a file of a snapshot")));
        }
    }
    Ok(())
}

fn is_plain_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// Keeps what an earlier process received if it is newer than `applied` and than what is kept already.
fn keep_if_newer(slot: &PartialSlot, dir: OwnedDir, applied: Option<LogId>) -> Result<(), StorageError> {
    let Some(found) = PartialSnapshot::reopen(dir)? else { return Ok(()) };
    let known = slot.lock().as_ref().and_then(|kept| kept.meta.applied.log_id).max(applied);
    if found.meta.applied.log_id > known {
        partial::keep(slot, found);
    } else {
        found.discard();
    }
    Ok(())
}
