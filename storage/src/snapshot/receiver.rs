//! Receives a snapshot from another node in chunks.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crc32fast::Hasher;
use rocksdb::Options;
#[cfg(target_os = "linux")]
use rustix::fs::{fadvise, Advice};

use super::content::{Snapshot, Source};
use super::description::{self, SnapshotMeta};
use super::partial::{self, FileProgress, PartialSlot, PartialSnapshot};
use crate::durable_fs::{self, OwnedDir};
use crate::engine::interface::Engine;
use crate::engine::memory::MemoryEngine;
use crate::engine::rocksdb::database::RocksEngine;
use crate::error::StorageError;
use crate::types::AppliedState;

/// Written between two syncs. It limits what a sync of the Raft log on the same disk may have to wait for.
const SYNC_BYTES: u64 = 16 << 20;

/// If it is dropped before [`SnapshotReceiver::finish`], what was received is kept for the next attempt, on disk also
/// across a restart.
pub struct SnapshotReceiver {
    meta: SnapshotMeta,
    progress: Vec<FileProgress>,
    /// `None` only while it is being finished or dropped.
    target: Option<Target>,
}

enum Target {
    Directory(DirectoryTarget),
    /// The only file.
    Memory(Vec<u8>),
}

struct DirectoryTarget {
    dir: OwnedDir,
    /// Where an interrupted transfer is kept.
    slot: PartialSlot,
    open: Option<OpenFile>,
    options: Arc<Options>,
    /// A write or sync failed, so the content on disk is unknown.
    has_failed: bool,
}

struct OpenFile {
    /// In the description of the snapshot.
    index: usize,
    file: File,
    unsynced_bytes: u64,
}

impl SnapshotReceiver {
    pub(super) fn into_directory(partial: PartialSnapshot, slot: PartialSlot, options: Arc<Options>) -> Self {
        let PartialSnapshot { dir, meta, progress } = partial;
        let progress = progress.expect("known once the transfer is prepared");
        let target = DirectoryTarget { dir, slot, open: None, options, has_failed: false };
        Self { meta, progress, target: Some(Target::Directory(target)) }
    }

    pub(crate) fn into_memory(meta: SnapshotMeta) -> Self {
        let progress = vec![FileProgress::default(); meta.files.len()];
        Self { meta, progress, target: Some(Target::Memory(Vec::new())) }
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Bytes received of each file, in the order of the description. More than 0 at the beginning if an interrupted
    /// transfer is resumed.
    pub fn received(&self) -> Vec<u64> {
        self.progress.iter().map(|file| file.bytes).collect()
    }

    /// Adds the next chunk of a file. The last one also verifies the checksum of the whole file.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if the chunk is not the next one, too long, or does not match `crc32`: it was
    /// ignored. Also if the complete file does not match its checksum: the file must be sent again.
    pub fn write_chunk(
        &mut self,
        file: usize,
        offset: u64,
        data: &[u8],
        crc32: u32,
    ) -> Result<(), StorageError> {
        let id = &self.meta.id;
        let refused = |reason: String| StorageError::refused(format!("snapshot {id}, file {file}: {reason}"));
        let described = self.meta.files.get(file).ok_or_else(|| refused("there is no such file".into()))?;
        let progress = &mut self.progress[file];
        if offset != progress.bytes {
            return Err(refused(format!("got offset {offset}, expected {}", progress.bytes)));
        }
        let end = offset + data.len() as u64;
        if end > described.bytes {
            return Err(refused(format!("{end} bytes exceed the announced size of {}", described.bytes)));
        }
        let mut hasher = Hasher::new();
        hasher.update(data);
        let actual = hasher.clone().finalize();
        if actual != crc32 {
            return Err(refused(format!(
                "the chunk at {offset} has the checksum {actual:08x}, expected {crc32:08x}"
            )));
        }
        match self.target.as_mut().expect("`finish` takes the receiver") {
            Target::Directory(target) => {
                target.write(file, &described.name, offset, data).inspect_err(|_| target.has_failed = true)?
            }
            Target::Memory(content) => {
                content.truncate(usize::try_from(offset).expect("within a file in memory"));
                content.extend_from_slice(data);
            }
        }
        progress.bytes = end;
        progress.hasher.combine(&hasher);
        if end == described.bytes && !progress.is_complete(described) {
            let actual = std::mem::take(progress).hasher.finalize();
            let (name, crc32) = (&described.name, described.crc32);
            return Err(refused(format!("{name} has the checksum {actual:08x}, expected {crc32:08x}")));
        }
        Ok(())
    }

    /// Verifies that every file is complete and that the snapshot holds the announced state, and makes it durable.
    pub fn finish(mut self) -> Result<Snapshot, StorageError> {
        for (file, progress) in self.meta.files.iter().zip(&self.progress) {
            if !progress.is_complete(file) {
                return Err(StorageError::refused(format!(
                    "snapshot {}: {} has {} of {} bytes",
                    self.meta.id, file.name, progress.bytes, file.bytes
                )));
            }
        }
        let meta = self.meta.clone();
        match self.target.take().expect("`finish` is called once") {
            Target::Directory(target) => target.finish(meta),
            Target::Memory(content) => {
                check_applied(&meta, &MemoryEngine::from_dump(&content)?.load_metadata()?.applied)?;
                Ok(Snapshot::new(meta, Source::Memory(content.into())))
            }
        }
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        if let Some(Target::Directory(target)) = self.target.take() {
            target.interrupt(self.meta.clone(), std::mem::take(&mut self.progress));
        }
    }
}

impl DirectoryTarget {
    fn write(&mut self, index: usize, name: &str, offset: u64, data: &[u8]) -> Result<(), StorageError> {
        let path = self.dir.path().join(name);
        let failed = StorageError::cannot("write", &path);
        if self.open.as_ref().is_some_and(|open| open.index != index) {
            self.close()?;
        }
        let open = match &mut self.open {
            Some(open) => open,
            None => {
                let mut options = OpenOptions::new();
                let file = options.write(true).create(true).truncate(false).open(&path).map_err(failed)?;
                self.open.insert(OpenFile { index, file, unsynced_bytes: 0 })
            }
        };
        open.file.write_all_at(data, offset).map_err(failed)?;
        // Makes Linux begin to write now, so that the disk works while the next chunks arrive. The sync reports any failure.
        #[cfg(target_os = "linux")]
        let _ = fadvise(&open.file, offset, std::num::NonZeroU64::new(data.len() as u64), Advice::DontNeed);
        open.unsynced_bytes += data.len() as u64;
        if open.unsynced_bytes >= SYNC_BYTES {
            open.file.sync_data().map_err(failed)?;
            open.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        match self.open.take() {
            Some(open) => open.file.sync_all().map_err(StorageError::io("cannot sync a file of a snapshot")),
            None => Ok(()),
        }
    }

    /// If this fails, the directory is removed.
    fn finish(mut self, meta: SnapshotMeta) -> Result<Snapshot, StorageError> {
        self.dir.set_keep(false);
        self.close()?;
        let path = self.dir.path();
        // All files, since those from before an interruption may not have been synced.
        for file in &meta.files {
            let path = path.join(&file.name);
            if file.bytes == 0 {
                File::create(&path).map_err(StorageError::cannot("create", &path))?;
            }
            durable_fs::sync(&path)?;
        }
        durable_fs::sync(&path)?;
        check_applied(&meta, &RocksEngine::read_applied(&self.options, &path)?)?;
        description::META.save(&path, &meta)?;
        Ok(Snapshot::new(meta, Source::Directory(self.dir)))
    }

    fn interrupt(self, meta: SnapshotMeta, progress: Vec<FileProgress>) {
        if self.has_failed {
            self.dir.set_keep(false);
        } else {
            partial::keep(&self.slot, PartialSnapshot { dir: self.dir, meta, progress: Some(progress) });
        }
    }
}

fn check_applied(meta: &SnapshotMeta, found: &AppliedState) -> Result<(), StorageError> {
    if *found == meta.applied {
        return Ok(());
    }
    Err(StorageError::refused(format!(
        "snapshot {} is at {:?}, expected {:?}",
        meta.id, found.log_id, meta.applied.log_id
    )))
}
