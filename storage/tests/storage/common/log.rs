//! Helpers for tests of the log.
#![allow(dead_code)]

use std::fs;
use std::io;
use std::path::Path;
use std::sync::{mpsc, Arc};

use parking_lot::Mutex;
use vaultdb_storage::log::{LogStore, OnDurable, Payload};
use vaultdb_storage::{DiskLog, LogId, LogOptions};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blob(pub Vec<u8>);

impl Payload for Blob {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(Self(bytes.to_vec()))
    }

    fn weight(&self) -> usize {
        self.0.len() + 24
    }

    fn begins_term(&self) -> bool {
        self.0.is_empty()
    }
}

pub fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

pub fn entry(term: u64, index: u64) -> (LogId, Blob) {
    (id(term, index), Blob(format!("entry {index} of term {term}").into_bytes()))
}

pub fn open(dir: &Path) -> DiskLog<Blob> {
    DiskLog::open(dir, LogOptions::default()).expect("open the log")
}

/// A callback, and the receiver of its result.
pub fn waiter() -> (OnDurable, mpsc::Receiver<io::Result<()>>) {
    let (sender, receiver) = mpsc::channel();
    let done = move |result| {
        // The test may have stopped waiting.
        drop(sender.send(result));
    };
    (Box::new(done), receiver)
}

/// The completed operations in order, each with whether it succeeded.
pub type Answers = Arc<Mutex<Vec<(u64, bool)>>>;

/// A callback that records the completion of the operation `number`.
pub fn record(answers: &Answers, number: u64) -> OnDurable {
    let answers = answers.clone();
    Box::new(move |result| answers.lock().push((number, result.is_ok())))
}

/// Waits until the entries are durable.
pub fn append<L: LogStore<Blob>>(log: &L, entries: Vec<(LogId, Blob)>) {
    let (done, durable) = waiter();
    log.append(entries, done).expect("append");
    durable.recv().expect("an answer").expect("durable");
}

pub fn all<L: LogStore<Blob>>(log: &L) -> Vec<(LogId, Blob)> {
    log.read(0..u64::MAX, usize::MAX).expect("read")
}

pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create the copy");
    for entry in fs::read_dir(from).expect("list") {
        let path = entry.expect("list").path();
        let target = to.join(path.file_name().expect("a name"));
        match path.is_dir() {
            true => copy_dir(&path, &target),
            false => drop(fs::copy(&path, &target).expect("copy")),
        }
    }
}

/// Files of the log, oldest first.
pub fn segment_files(dir: &Path) -> Vec<std::path::PathBuf> {
    let mut files: Vec<_> = fs::read_dir(dir)
        .expect("list")
        .map(|file| file.expect("list").path())
        .filter(|path| path.extension().is_some_and(|suffix| suffix == "seg"))
        .collect();
    files.sort();
    files
}

/// The smallest segments, with 8 sectors, and no cache.
pub fn small_segments() -> LogOptions {
    LogOptions { segment_bytes: 4096, cache_bytes: 0, ..LogOptions::default() }
}
