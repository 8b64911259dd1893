//! Sorts the keys of a backup into the order of etcd's history, and writes them as its bucket.
//!
//! A node keeps its large values in that order already. So they stay out of the sort, and are read only when their turn comes.

use std::io;
use std::iter::from_fn;
use std::path::Path;

use bytes::{Buf, BufMut};
use prost::Message;
use vaultdb_kv::backup::Record;
use vaultdb_kv::{BlobId, LeaseId, OmittedBlob, Revision, Versioned};

use crate::bbolt::{Builder, Element, Value};
use crate::schema::{KeyValue, Position, KEYS};
use crate::sort::{Entry, Sorted, Sorter};

/// Values are requested together until their changes have this size.
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_CHANGES_MAX: usize = 1_024;
/// The size of the number that precedes the value in a [`KeyValue`].
const FIELD_TAG_BYTES: usize = 1;

/// Returns values in the order of their IDs. It is called for each megabyte of a snapshot, even if that needs no value.
pub type ReadBlobs<'r> = &'r dyn Fn(&[BlobId]) -> io::Result<Vec<vaultdb_kv::Value>>;

/// Maps a [`SortKey`] to a [`KeyValue`].
pub(crate) struct Changes {
    sorter: Sorter,
    /// A buffer for one entry.
    encoded: Vec<u8>,
}

pub(crate) struct SortedChanges(Sorted);

struct SortKey {
    revision: Revision,
    /// The id and the size of the value, if the change lacks it.
    blob: Option<(BlobId, u32)>,
}

impl Changes {
    pub(crate) fn new(scratch_dir: &Path, scratch_bytes_max: u64) -> io::Result<Self> {
        Ok(Self { sorter: Sorter::new(scratch_dir, scratch_bytes_max)?, encoded: Vec::new() })
    }

    pub(crate) fn add(&mut self, (key, stored, _): Record, blob: Option<OmittedBlob>) -> io::Result<()> {
        let Versioned { value, revision, created, version, lease } = stored;
        let lease = lease.map_or(0, LeaseId::get);
        self.encoded.clear();
        SortKey { revision, blob: blob.map(|blob| (blob.id, blob.bytes)) }.encode(&mut self.encoded);
        let key_bytes = self.encoded.len();
        let change = KeyValue { key: key.into(), created, revision, version, value, lease };
        change.encode(&mut self.encoded).expect("a vector has room");
        let (sort_key, change) = self.encoded.split_at(key_bytes);
        self.sorter.add(sort_key, change)
    }

    /// Adds an empty change. It becomes the delete of the empty key, which no client can name.
    pub(crate) fn mark(&mut self, revision: Revision) -> io::Result<()> {
        self.encoded.clear();
        SortKey { revision, blob: None }.encode(&mut self.encoded);
        self.sorter.add(&self.encoded, &[])
    }

    /// Returns the size of all entries so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.sorter.bytes()
    }

    pub(crate) fn sort(self) -> io::Result<SortedChanges> {
        self.sorter.finish().map(SortedChanges)
    }
}

impl SortedChanges {
    pub(crate) fn write(&self, file: &mut Builder<'_>, read_blobs: ReadBlobs<'_>) -> io::Result<()> {
        match file.is_measuring() {
            true => file.bucket_of_elements(KEYS, with_positions(self.lengths()?)),
            false => file.bucket_of_elements(KEYS, with_positions(self.contents(read_blobs)?)),
        }
    }

    fn lengths(&self) -> io::Result<impl Iterator<Item = io::Result<(Revision, Value)>> + use<>> {
        Ok(self.0.lengths()?.map(|entry| {
            let (key, stored_bytes) = entry?;
            let key = SortKey::decode(&key);
            Ok((key.revision, Value::Length(stored_bytes + key.missing_bytes())))
        }))
    }

    fn contents<'r>(
        &self,
        read_blobs: ReadBlobs<'r>,
    ) -> io::Result<impl Iterator<Item = io::Result<(Revision, Value)>> + use<'r>> {
        let mut entries = self.0.entries()?;
        let mut batch = Vec::new().into_iter();
        Ok(from_fn(move || {
            if batch.len() == 0 {
                match next_batch(&mut entries, read_blobs) {
                    Ok(next) => batch = next.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            batch.next().map(|(key, change)| Ok((key.revision, Value::Bytes(change))))
        }))
    }
}

/// Returns the next changes with their values, and none at the end.
fn next_batch(
    entries: &mut impl Iterator<Item = io::Result<Entry>>,
    read_blobs: ReadBlobs<'_>,
) -> io::Result<Vec<(SortKey, Vec<u8>)>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES_MAX && batch.len() < BATCH_CHANGES_MAX {
        let Some((key, change)) = entries.next().transpose()? else { break };
        let key = SortKey::decode(&key);
        bytes += change.len() + key.missing_bytes();
        batch.push((key, change));
    }
    let ids = Vec::from_iter(batch.iter().filter_map(|(key, _)| Some(key.blob?.0)));
    let values = read_blobs(&ids)?;
    assert_eq!(values.len(), ids.len(), "each ID has a value");
    let incomplete = batch.iter_mut().filter(|(key, _)| key.blob.is_some());
    for ((_, change), value) in incomplete.zip(values) {
        *change = KeyValue { value, ..KeyValue::decode(&change[..])? }.encode_to_vec();
    }
    Ok(batch)
}

/// Numbers the changes of each revision.
fn with_positions(
    changes: impl Iterator<Item = io::Result<(Revision, Value)>>,
) -> impl Iterator<Item = io::Result<Element>> {
    let mut last = None;
    changes.map(move |entry| {
        let (revision, change) = entry?;
        let index = last.filter(|(known, _)| *known == revision).map_or(0, |(_, index)| index + 1);
        last = Some((revision, index));
        Ok((Position { revision, index, is_delete: change.len() == 0 }.encode(), change))
    })
}

impl SortKey {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.revision);
        if let Some((id, bytes)) = self.blob {
            assert_eq!(id.revision, self.revision, "a value is stored under the revision of its key");
            out.put_u32(id.index);
            out.put_u32(bytes);
        }
    }

    fn decode(mut bytes: &[u8]) -> Self {
        let revision = bytes.get_u64();
        if bytes.is_empty() {
            return Self { revision, blob: None };
        }
        let id = BlobId { revision, index: bytes.get_u32() };
        Self { revision, blob: Some((id, bytes.get_u32())) }
    }

    /// Returns how much the encoded change grows when it gets its value. Protobuf leaves out a field that is empty.
    fn missing_bytes(&self) -> usize {
        match self.blob.map(|(_, bytes)| bytes as usize) {
            None | Some(0) => 0,
            Some(bytes) => FIELD_TAG_BYTES + prost::length_delimiter_len(bytes) + bytes,
        }
    }
}
