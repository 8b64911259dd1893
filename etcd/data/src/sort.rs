//! An external merge sort. etcd orders its records by revision, a backup by key, and neither fits into memory.
//!
//! A run in the file has all its keys, each with the length of its value, and then all its values. So the keys can be merged alone.
//!
//! Invariant: the memory holds one run, or a key and two buffers for each run, and only the current value.

use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::iter::from_fn;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};

use crate::section::{read_bytes, Section};

/// The size of a run. With this and the next two limits, sorting 2 GB takes 8 to 10 MiB in each of the two phases.
const RUN_BYTES_MAX: usize = 8 << 20;
const KEY_BUFFER_BYTES: usize = 8 << 10;
const VALUE_BUFFER_BYTES: usize = 32 << 10;
const WRITE_BUFFER_BYTES: usize = 256 << 10;
/// The size of an entry's head, which has the lengths of its key and its value.
const HEAD_BYTES: usize = 4 + 4;
const PREFIX_BYTES: usize = 8;

/// A key and a value.
pub type Entry = (Vec<u8>, Vec<u8>);

pub struct Sorter {
    dir: PathBuf,
    file_bytes_max: u64,
    run_bytes_max: usize,
    /// The head, key and value of each entry, in the order of their arrival.
    run: Vec<u8>,
    starts: Vec<Start>,
    sorted: Sorted,
}

/// Stands for an entry of the run while that is sorted.
struct Start {
    /// See [`prefix`].
    prefix: u64,
    key_bytes: u32,
    offset: u32,
}

pub struct Sorted {
    /// The temporary file. It has no name, so it disappears with the process.
    file: Arc<File>,
    runs: Vec<Run>,
}

/// The two sections of a run in the file.
struct Run {
    keys: Range<u64>,
    values: Range<u64>,
}

impl Sorter {
    pub fn new(dir: &Path, file_bytes_max: u64) -> io::Result<Self> {
        let file = tempfile::tempfile_in(dir).map_err(|error| failed_in(dir, &error))?;
        let sorted = Sorted { file: file.into(), runs: Vec::new() };
        let run = Vec::with_capacity(RUN_BYTES_MAX);
        let starts = Vec::new();
        Ok(Self { dir: dir.into(), file_bytes_max, run_bytes_max: RUN_BYTES_MAX, run, starts, sorted })
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.run.len() + HEAD_BYTES + key.len() + value.len() > self.run_bytes_max {
            self.write_run().map_err(|error| failed_in(&self.dir, &error))?;
        }
        self.starts.push(Start {
            prefix: prefix(key),
            key_bytes: key.len() as u32,
            offset: self.run.len() as u32,
        });
        self.run.put_u32(key.len() as u32);
        self.run.put_u32(value.len() as u32);
        self.run.put_slice(key);
        self.run.put_slice(value);
        Ok(())
    }

    /// Returns the size of all entries so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.file_bytes() + self.run.len() as u64
    }

    fn file_bytes(&self) -> u64 {
        self.sorted.runs.last().map_or(0, |last| last.values.end)
    }

    pub fn finish(mut self) -> io::Result<Sorted> {
        self.write_run().map_err(|error| failed_in(&self.dir, &error))?;
        Ok(self.sorted)
    }

    fn write_run(&mut self) -> io::Result<()> {
        let begin = self.file_bytes();
        let end = self.bytes();
        if end > self.file_bytes_max {
            let reason = format!("the disk can spare only {} bytes", self.file_bytes_max);
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        let entry = |start: &Start| split_entry(&self.run[start.offset as usize..]);
        let key = |start: &Start| &entry(start).0[HEAD_BYTES..];
        let compare_rest = |a: &Start, b: &Start| match a.key_bytes.min(b.key_bytes) as usize {
            // The shorter key is the beginning of the other one.
            ..=PREFIX_BYTES => a.key_bytes.cmp(&b.key_bytes),
            _ => key(a).cmp(key(b)),
        };
        self.starts.sort_by(|a, b| a.prefix.cmp(&b.prefix).then_with(|| compare_rest(a, b)));
        let mut out = BufWriter::with_capacity(WRITE_BUFFER_BYTES, &*self.sorted.file);
        let mut middle = begin;
        for start in &self.starts {
            let (head_and_key, _) = entry(start);
            out.write_all(head_and_key)?;
            middle += head_and_key.len() as u64;
        }
        for start in self.starts.drain(..) {
            let (_, value) = entry(&start);
            out.write_all(value)?;
        }
        self.run.clear();
        self.sorted.runs.push(Run { keys: begin..middle, values: middle..end });
        out.flush()
    }
}

impl Sorted {
    /// Returns the entries in the order of their keys. Entries with equal keys keep the order in which they were added.
    pub fn entries(&self) -> io::Result<impl Iterator<Item = io::Result<Entry>> + use<>> {
        let open = |run: &Run| Section::open(&self.file, run.values.clone(), VALUE_BUFFER_BYTES);
        let mut values = Vec::from_iter(self.runs.iter().map(open));
        Ok(self.merge()?.map(move |head| {
            let Head { key, run, value_bytes, .. } = head?;
            Ok((key, read_bytes(&mut values[run], value_bytes)?))
        }))
    }

    /// Like [`Sorted::entries`], but returns only the length of each value.
    pub(crate) fn lengths(&self) -> io::Result<impl Iterator<Item = io::Result<(Vec<u8>, usize)>> + use<>> {
        Ok(self.merge()?.map(|head| head.map(|head| (head.key, head.value_bytes))))
    }

    fn merge(&self) -> io::Result<impl Iterator<Item = io::Result<Head>> + use<>> {
        let open = |run: &Run| Section::open(&self.file, run.keys.clone(), KEY_BUFFER_BYTES);
        let mut keys = Vec::from_iter(self.runs.iter().map(open));
        let mut heads = BinaryHeap::new();
        for (run, source) in keys.iter_mut().enumerate() {
            heads.extend(read_head(source, run)?.map(Reverse));
        }
        Ok(from_fn(move || {
            let mut first = heads.peek_mut()?;
            let run = first.0.run;
            Some(read_head(&mut keys[run], run).map(|next| match next {
                Some(next) => std::mem::replace(&mut first.0, next),
                None => PeekMut::pop(first).0,
            }))
        }))
    }
}

/// The next key of a run. The order of the fields is that of the merge.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    prefix: u64,
    key: Vec<u8>,
    run: usize,
    value_bytes: usize,
}

fn read_head(source: &mut BufReader<Section>, run: usize) -> io::Result<Option<Head>> {
    if source.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut head = [0; HEAD_BYTES];
    source.read_exact(&mut head)?;
    let (key_bytes, value_bytes) = lengths(&head);
    let key = read_bytes(source, key_bytes)?;
    Ok(Some(Head { prefix: prefix(&key), key, run, value_bytes }))
}

/// Returns the first bytes of a key as a number. If two such numbers differ, they order the keys without a look at their memory.
fn prefix(key: &[u8]) -> u64 {
    let mut bytes = [0; PREFIX_BYTES];
    let length = key.len().min(bytes.len());
    bytes[..length].copy_from_slice(&key[..length]);
    u64::from_be_bytes(bytes)
}

/// Splits the first entry of `entries` into its head with its key, and its value.
fn split_entry(entries: &[u8]) -> (&[u8], &[u8]) {
    let (key_bytes, value_bytes) = lengths(entries);
    let (head_and_key, rest) = entries.split_at(HEAD_BYTES + key_bytes);
    (head_and_key, &rest[..value_bytes])
}

fn lengths(mut head: &[u8]) -> (usize, usize) {
    (head.get_u32() as usize, head.get_u32() as usize)
}

fn failed_in(dir: &Path, error: &io::Error) -> io::Error {
    // A node names its data directory by a descriptor, which would tell the user nothing.
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.into());
    let text = format!("cannot sort the keys in a temporary file in {}: {error}", dir.display());
    io::Error::new(error.kind(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sort(entries: &[Entry], file_bytes_max: u64) -> io::Result<Vec<Entry>> {
        let mut sorter = Sorter { run_bytes_max: 200, ..Sorter::new(&std::env::temp_dir(), file_bytes_max)? };
        entries.iter().try_for_each(|(key, value)| sorter.add(key, value))?;
        let sorted = sorter.finish()?;
        let entries = sorted.entries()?.collect::<io::Result<Vec<_>>>()?;
        let lengths = sorted.lengths()?.collect::<io::Result<Vec<_>>>()?;
        assert_eq!(lengths, Vec::from_iter(entries.iter().map(|(key, value)| (key.clone(), value.len()))));
        Ok(entries)
    }

    #[test]
    fn many_runs_are_merged_in_a_stable_order_within_the_disk_limit() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut draw = |bytes_max| vec![random.u8(..9); random.usize(..bytes_max)];
        let mut entries = Vec::from_iter((0..1_000).map(|_| (draw(12), draw(250))));
        assert_eq!(sort(&entries, 10_000).expect_err("too large").kind(), io::ErrorKind::StorageFull);
        let sorted = sort(&entries, u64::MAX).expect("sorted");
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(sorted, entries);
    }
}
