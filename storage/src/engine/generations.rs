//! The databases under `<data-dir>/rocksdb`, one directory for each generation of the data.
//!
//! Each installed snapshot starts a new generation. The file `CURRENT-GENERATION` names the current one, and replacing
//! it is the single step by which an installation takes effect: a crash leaves the old data or the new, never a mix.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use rocksdb::Options;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{failpoint, Versions};

use super::rocksdb::database::{RocksEngine, IMMUTABLE_SUFFIX};
use super::rocksdb::metadata;
use crate::durable_fs;
use crate::error::StorageError;
use crate::types::{AppliedState, LogId};
use crate::versioned_file::VersionedFile;

pub(crate) const ENGINE_DIR: &str = "rocksdb";
pub(crate) const POINTER: VersionedFile = VersionedFile { name: "CURRENT-GENERATION", format: 1 };
const FIRST: u64 = 1;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pointer {
    pub(crate) generation: u64,
}

pub(crate) struct Generations {
    dir: PathBuf,
    options: Arc<Options>,
    current: AtomicU64,
}

impl Generations {
    pub(crate) fn unopened(dir: PathBuf, options: Arc<Options>) -> Self {
        Self { dir, options, current: AtomicU64::new(FIRST) }
    }

    /// Opens the current generation, or creates the first one. Removes all others.
    pub(crate) fn open(dir: PathBuf, options: Arc<Options>) -> Result<(Self, RocksEngine), StorageError> {
        durable_fs::create_dir(&dir)?;
        let mut generations = Self::unopened(dir, options);
        let Some((current, path)) = generations.find_current()? else {
            let engine = generations.create_first()?;
            return Ok((generations, engine));
        };
        generations.current = AtomicU64::new(current);
        let engine = RocksEngine::open(&generations.options, &path)?;
        for other in generations.numbers()?.into_iter().filter(|number| *number != current) {
            durable_fs::remove_leftover(&generations.path(other));
        }
        Ok((generations, engine))
    }

    /// Checks that this release can read the current generation, without changing it. Returns its last entry.
    pub(crate) fn check_formats(&self, versions: Versions) -> Result<Option<LogId>, StorageError> {
        match self.find_current()? {
            Some((_, path)) => RocksEngine::check_formats(&self.options, &path, versions),
            None => Ok(None),
        }
    }

    /// Like [`Generations::check_formats`], but there must be a current generation, and all of it is read.
    pub(crate) fn verify(&self, versions: Versions) -> Result<Option<LogId>, StorageError> {
        let missing = || StorageError::corrupt(self.pointer().display(), "it is missing");
        let (_, path) = self.find_current()?.ok_or_else(missing)?;
        let applied = RocksEngine::check_formats(&self.options, &path, versions)?;
        RocksEngine::scrub(&self.options, &path, &mut |_| true).map(|_| applied)
    }

    fn find_current(&self) -> Result<Option<(u64, PathBuf)>, StorageError> {
        let Some(current) = self.read_pointer()? else { return Ok(None) };
        let path = self.path(current);
        match path.is_dir() {
            true => Ok(Some((current, path))),
            false => Err(StorageError::corrupt(path.display(), "the directory is missing")),
        }
    }

    fn create_first(&self) -> Result<RocksEngine, StorageError> {
        // Without a pointer nothing was applied yet, unless the pointer was lost.
        for number in self.numbers()? {
            let path = self.path(number);
            match RocksEngine::read_applied(&self.options, &path) {
                Ok(applied) if applied.log_id.is_some() => {
                    let reason = format!("it is missing, but {} contains data", path.display());
                    return Err(StorageError::corrupt(self.pointer().display(), reason));
                }
                Err(unknown @ StorageError::UnknownFormat { .. }) => return Err(unknown),
                Ok(_) | Err(_) => {}
            }
            durable_fs::remove_leftover(&path);
        }
        let path = self.path(FIRST);
        durable_fs::create_dir(&path)?;
        let engine = RocksEngine::create(&self.options, &path)?;
        self.write_pointer(FIRST)?;
        Ok(engine)
    }

    /// Makes a copy of the database files in `source` the current generation. The copy must be at `applied`.
    pub(crate) fn install(
        &self,
        source: &Path,
        files: &[&str],
        applied: &AppliedState,
    ) -> Result<RocksEngine, StorageError> {
        let next = self.current.load(Ordering::Acquire) + 1;
        let path = self.path(next);
        copy_database(source, files, &path)?;
        failpoint::reach("install-filled");
        let engine = RocksEngine::open(&self.options, &path)?;
        let found = metadata::load(&engine.db)?.applied;
        if found != *applied {
            engine.remove_on_drop();
            let reason = format!("it is at {:?}, not {:?}", found.log_id, applied.log_id);
            return Err(StorageError::corrupt(source.display(), reason));
        }
        failpoint::reach("install-opened");
        self.write_pointer(next)?;
        failpoint::reach("install-switched");
        self.current.store(next, Ordering::Release);
        Ok(engine)
    }

    /// Checks that the pointer file still names the current generation.
    pub(crate) fn check_pointer(&self) -> Result<(), StorageError> {
        let current = self.current.load(Ordering::Acquire);
        match self.read_pointer()? {
            Some(found) if found == current => Ok(()),
            found => {
                let reason = format!("it names {found:?}, the current generation is {current}");
                Err(StorageError::corrupt(self.pointer().display(), reason))
            }
        }
    }

    fn pointer(&self) -> PathBuf {
        self.dir.join(POINTER.name)
    }

    fn write_pointer(&self, number: u64) -> Result<(), StorageError> {
        POINTER.save(&self.dir, &Pointer { generation: number })
    }

    fn read_pointer(&self) -> Result<Option<u64>, StorageError> {
        Ok(POINTER.load(&self.dir)?.map(|Pointer { generation }| generation))
    }

    fn path(&self, number: u64) -> PathBuf {
        path(&self.dir, number)
    }

    fn numbers(&self) -> Result<Vec<u64>, StorageError> {
        Ok(durable_fs::names(&self.dir)?.iter().filter_map(|name| name.parse().ok()).collect())
    }
}

pub(crate) fn path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("{generation:06}"))
}

/// Copies a database that is not open, durably.
fn copy_database(source: &Path, files: &[&str], target: &Path) -> Result<(), StorageError> {
    durable_fs::remove_leftover(target);
    durable_fs::create_dir(target)?;
    for name in files {
        let (from, to) = (source.join(name), target.join(name));
        let copied = match name.ends_with(IMMUTABLE_SUFFIX) {
            true => fs::hard_link(&from, &to),
            false => fs::copy(&from, &to).map(drop),
        };
        copied.map_err(StorageError::cannot("create", &to))?;
        durable_fs::sync(&to)?;
        failpoint::reach("install-half-filled");
    }
    durable_fs::sync(target)
}
