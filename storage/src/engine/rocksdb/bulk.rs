//! Writes a transaction of any size in constant memory: into table files, which RocksDB then takes over in one step.
//!
//! Invariant: no read, snapshot or restart sees a part of it. Files that RocksDB has not taken over are removed when it is opened.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter, WriteBatch, WriteBatchIterator, DB};
use vaultdb_kv::{failpoint, Attribution, Key, KeySet};

use super::{cleaning, event_blocks, leases};
use crate::durable_fs::{self, OwnedDir};
use crate::engine::key_layout;
use crate::error::StorageError;
use crate::state::changes::BulkFiles;
use crate::state::leases::LeaseChanges;
use crate::state::record::{Content, Event, Position, Record};

/// Within the directory of the database.
pub(super) const BULK_DIR: &str = "bulk";
/// Uncompressed. The index and the filter of a file are in memory until it is complete.
const FILE_BYTES_MAX: usize = 32 << 20;
/// Events that are gathered before they are cut into blocks.
const EVENT_BYTES_MAX: usize = 256 << 10;
/// Memory for the writes that come out of order.
const UNSORTED_BYTES_MAX: usize = 8 << 20;
const UNSORTED_OVERHEAD_BYTES: usize = 96;

pub(crate) struct BulkWriter<'o> {
    event_files: SortedFiles<'o>,
    lease_files: SortedFiles<'o>,
    record_files: SortedFiles<'o>,
    value_files: SortedFiles<'o>,
    events: Vec<Event>,
    event_bytes: usize,
    removed_bytes: u64,
    encoded: Vec<u8>,
    dir: OwnedDir,
}

impl<'o> BulkWriter<'o> {
    pub(super) fn new(options: &'o Options, database: &Path) -> Result<Self, StorageError> {
        let dir = database.join(BULK_DIR);
        durable_fs::create_dir(&dir)?;
        let files = |name| SortedFiles::new(options, dir.join(name));
        Ok(Self {
            event_files: files("events"),
            lease_files: files("leases"),
            record_files: files("records"),
            value_files: files("values"),
            events: Vec::new(),
            event_bytes: 0,
            removed_bytes: 0,
            encoded: Vec::new(),
            dir: OwnedDir::new(dir, false),
        })
    }

    /// Adds the next event with its record and value.
    pub(crate) fn add(
        &mut self,
        event: Event,
        value: &[u8],
        attribution: &Attribution,
    ) -> Result<(), StorageError> {
        self.add_record(&event.key, &event.record, attribution)?;
        if matches!(event.record.value, Content::Blob { .. }) {
            self.add_value(event.position(), value)?;
        }
        self.add_event(event)
    }

    /// Adds the next event alone.
    pub(crate) fn add_event(&mut self, event: Event) -> Result<(), StorageError> {
        self.event_bytes += event.inline_bytes();
        self.events.push(event);
        if self.event_bytes >= EVENT_BYTES_MAX {
            self.write_events()?;
        }
        Ok(())
    }

    /// Adds a record that has no event.
    pub(crate) fn add_record(
        &mut self,
        key: &Key,
        record: &Record,
        attribution: &Attribution,
    ) -> Result<(), StorageError> {
        key_layout::encode_record(record, attribution, &mut self.encoded);
        key_layout::with_data_key(key.as_bytes(), |key| self.record_files.add(key, Some(&self.encoded)))
    }

    pub(crate) fn remove_record(&mut self, key: &Key) -> Result<(), StorageError> {
        key_layout::with_data_key(key.as_bytes(), |key| self.record_files.add(key, None))
    }

    /// One that is stored apart.
    pub(crate) fn add_value(&mut self, position: Position, value: &[u8]) -> Result<(), StorageError> {
        self.value_files.add(&key_layout::value_key(position), Some(value))
    }

    pub(crate) fn remove_value(&mut self, position: Position, bytes: u32) -> Result<(), StorageError> {
        self.removed_bytes += u64::from(bytes);
        self.value_files.add(&key_layout::value_key(position), None)
    }

    /// Moves the changed attachments to the files. Only their numbers stay in `changes`.
    pub(crate) fn take_leased_keys(&mut self, changes: &mut LeaseChanges) -> Result<(), StorageError> {
        while let Some(((id, key), exists)) = changes.keys.pop_first() {
            self.lease_files.add(&leases::engine_key(id, key.as_bytes()), exists.then_some(&[][..]))?;
        }
        Ok(())
    }

    fn write_events(&mut self) -> Result<(), StorageError> {
        let mut failure = None;
        event_blocks::for_each_block(&self.events, |key, block| {
            failure = failure.take().or_else(|| self.event_files.add(key, Some(block)).err());
        });
        self.events.clear();
        self.event_bytes = 0;
        failure.map_or(Ok(()), Err)
    }

    pub(crate) fn finish(mut self, changed: Vec<KeySet>) -> Result<BulkFiles, StorageError> {
        self.write_events()?;
        let paths = [
            self.event_files.finish()?,
            self.lease_files.finish()?,
            self.record_files.finish()?,
            self.value_files.finish()?,
        ];
        Ok(BulkFiles {
            dir: self.dir,
            paths: paths.concat(),
            changed,
            touched: None,
            removed_bytes: self.removed_bytes,
        })
    }
}

/// Adds the files and `rest` to the database, atomically and durably. Its memtables must be empty: they would be lost in a crash.
pub(super) fn ingest(
    db: &DB,
    options: &Options,
    bulk: &BulkFiles,
    mut rest: WriteBatch,
) -> Result<(), StorageError> {
    cleaning::count_removed(db, &mut rest, bulk.removed_bytes)?;
    let mut sorted = SortedWrites::default();
    rest.iterate(&mut sorted);
    let mut files = SortedFiles::new(options, bulk.dir.path().join("rest"));
    sorted.0.iter().try_for_each(|(key, value)| files.add(key, value.as_deref()))?;
    let paths = [&bulk.paths[..], &files.finish()?].concat();
    failpoint::reach("bulk-written");
    let mut options = IngestExternalFileOptions::default();
    options.set_move_files(true);
    db.ingest_external_file_opts(&options, paths)?;
    failpoint::reach("bulk-ingested");
    Ok(())
}

/// `None` deletes.
#[derive(Default)]
struct SortedWrites(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl WriteBatchIterator for SortedWrites {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key.to_vec(), Some(value.to_vec()));
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.insert(key.to_vec(), None);
    }
}

/// A table file takes keys in ascending order. The others are gathered and sorted, so that they do not take a file each.
struct SortedFiles<'o> {
    options: &'o Options,
    stem: PathBuf,
    paths: Vec<PathBuf>,
    file: Option<SstFileWriter<'o>>,
    file_bytes: usize,
    last_key: Vec<u8>,
    unsorted: SortedWrites,
    unsorted_bytes: usize,
}

impl<'o> SortedFiles<'o> {
    fn new(options: &'o Options, stem: PathBuf) -> Self {
        let (paths, last_key, unsorted) = Default::default();
        Self { options, stem, paths, file: None, file_bytes: 0, last_key, unsorted, unsorted_bytes: 0 }
    }

    /// `None` deletes. No key may be added twice.
    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        if *key > *self.last_key {
            return self.append(key, value);
        }
        self.unsorted.0.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        self.unsorted_bytes += UNSORTED_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        match self.unsorted_bytes >= UNSORTED_BYTES_MAX {
            true => self.write_unsorted(),
            false => Ok(()),
        }
    }

    /// Begins the next file with them.
    fn write_unsorted(&mut self) -> Result<(), StorageError> {
        self.close()?;
        self.unsorted_bytes = 0;
        std::mem::take(&mut self.unsorted.0)
            .iter()
            .try_for_each(|(key, value)| self.append(key, value.as_deref()))
    }

    fn append(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        if self.file_bytes >= FILE_BYTES_MAX {
            self.close()?;
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let (file, path) = (
                    SstFileWriter::create(self.options),
                    self.stem.with_extension(self.paths.len().to_string()),
                );
                file.open(&path)?;
                self.paths.push(path);
                self.file.insert(file)
            }
        };
        match value {
            Some(value) => file.put(key, value)?,
            None => file.delete(key)?,
        }
        self.file_bytes += key.len() + value.map_or(0, <[u8]>::len);
        key.clone_into(&mut self.last_key);
        Ok(())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.file_bytes = 0;
        Ok(self.file.take().map_or(Ok(()), |mut file| file.finish())?)
    }

    fn finish(mut self) -> Result<Vec<PathBuf>, StorageError> {
        self.write_unsorted()?;
        self.close().map(|()| self.paths)
    }
}
