//! An external merge sort. etcd orders its records by revision, a backup by key, and neither fits into memory.
//!
//! Invariant: the memory holds one run, or a key and a buffer for each run, and only the current value.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::iter::from_fn;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};

use crate::section::{read_bytes, Section};

/// With the next limit, 2 GB take 8 MiB in each of the two phases.
const RUN_BYTES_MAX: usize = 8 << 20;
const BUFFER_BYTES: usize = 32 << 10;
/// The lengths of key and value.
const HEAD_BYTES: usize = 4 + 4;

/// A key and a value.
pub type Entry = (Vec<u8>, Vec<u8>);

pub struct Sorter {
    dir: PathBuf,
    file_bytes_max: u64,
    run_bytes_max: usize,
    run: Vec<u8>,
    /// Where each entry of the run begins.
    starts: Vec<u32>,
    sorted: Sorted,
}

pub struct Sorted {
    /// It has no name, so it disappears with the process.
    file: Arc<File>,
    runs: Vec<Range<u64>>,
}

impl Sorter {
    pub fn new(dir: &Path, file_bytes_max: u64) -> io::Result<Self> {
        let file = tempfile::tempfile_in(dir).map_err(|error| failed_in(dir, &error))?;
        let sorted = Sorted { file: file.into(), runs: Vec::new() };
        let (run, starts) = (Vec::with_capacity(RUN_BYTES_MAX), Vec::new());
        Ok(Self { dir: dir.into(), file_bytes_max, run_bytes_max: RUN_BYTES_MAX, run, starts, sorted })
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.run.len() + HEAD_BYTES + key.len() + value.len() > self.run_bytes_max {
            self.write_run().map_err(|error| failed_in(&self.dir, &error))?;
        }
        self.starts.push(self.run.len() as u32);
        self.run.put_u32(key.len() as u32);
        self.run.put_u32(value.len() as u32);
        self.run.put_slice(key);
        self.run.put_slice(value);
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<Sorted> {
        self.write_run().map_err(|error| failed_in(&self.dir, &error))?;
        Ok(self.sorted)
    }

    fn write_run(&mut self) -> io::Result<()> {
        let begin = self.sorted.runs.last().map_or(0, |last| last.end);
        let end = begin + self.run.len() as u64;
        if end > self.file_bytes_max {
            let reason = format!("the disk can spare only {} bytes", self.file_bytes_max);
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        let key_and_entry = |start: &u32| {
            let rest = &self.run[*start as usize..];
            let (key_bytes, value_bytes) = lengths(rest);
            (&rest[HEAD_BYTES..][..key_bytes], &rest[..HEAD_BYTES + key_bytes + value_bytes])
        };
        self.starts.sort_by_key(|start| key_and_entry(start).0);
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, &*self.sorted.file);
        self.starts.drain(..).try_for_each(|start| out.write_all(key_and_entry(&start).1))?;
        self.run.clear();
        self.sorted.runs.push(begin..end);
        out.flush()
    }
}

impl Sorted {
    /// Entries with equal keys keep the order in which they were added.
    pub fn entries(&self) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
        let runs = self.runs.iter().map(|run| Section::open(&self.file, run.clone(), BUFFER_BYTES));
        let mut merge = Merge { runs: runs.collect(), heads: BinaryHeap::new() };
        (0..self.runs.len()).try_for_each(|run| merge.read_head(run))?;
        Ok(from_fn(move || {
            let Reverse((key, run, value_bytes)) = merge.heads.pop()?;
            let value = read_bytes(&mut merge.runs[run], value_bytes);
            Some(value.and_then(|value| merge.read_head(run).map(|()| (key, value))))
        }))
    }
}

struct Merge {
    runs: Vec<BufReader<Section>>,
    /// The next key of each run, the number of the run, and the length of the value that it is about to read.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize, usize)>>,
}

impl Merge {
    fn read_head(&mut self, run: usize) -> io::Result<()> {
        let source = &mut self.runs[run];
        if !source.fill_buf()?.is_empty() {
            let (key_bytes, value_bytes) = lengths(&read_bytes(source, HEAD_BYTES)?);
            self.heads.push(Reverse((read_bytes(source, key_bytes)?, run, value_bytes)));
        }
        Ok(())
    }
}

fn lengths(mut head: &[u8]) -> (usize, usize) {
    (head.get_u32() as usize, head.get_u32() as usize)
}

fn failed_in(dir: &Path, error: &io::Error) -> io::Error {
    let text = format!("cannot sort the keys in a temporary file in {}: {error}", dir.display());
    io::Error::new(error.kind(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sort(entries: &[Entry], file_bytes_max: u64) -> io::Result<Vec<Entry>> {
        let mut sorter = Sorter { run_bytes_max: 200, ..Sorter::new(&std::env::temp_dir(), file_bytes_max)? };
        entries.iter().try_for_each(|(key, value)| sorter.add(key, value))?;
        sorter.finish()?.entries()?.collect()
    }

    #[test]
    fn many_runs_are_merged_in_a_stable_order_within_the_disk_limit() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut draw = |bytes_max| vec![random.u8(..9); random.usize(..bytes_max)];
        let mut entries = Vec::from_iter((0..1_000).map(|_| (draw(3), draw(250))));
        assert_eq!(sort(&entries, 10_000).expect_err("too large").kind(), io::ErrorKind::StorageFull);
        let sorted = sort(&entries, u64::MAX).expect("sorted");
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(sorted, entries);
    }
}
