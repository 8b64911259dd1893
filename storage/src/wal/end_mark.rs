//! Records how far the log is durable, in a file outside its directory. A log that has lost its end is a valid shorter one otherwise.
//!
//! The file is one [`sector`] with the number of the last durable batch, and the owner of the log as its payload.
//!
//! Invariant: the mark is never ahead of the log. So no crash raises a false alarm, and a mark that is lost or outdated does no harm.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::time::Duration;

use super::disk::{Disk, DiskFile};
use super::sector::{self, Sector, SECTOR_BYTES};
use crate::worker::Worker;

/// It sorts before `wal`, so that a copy of a running node in the order of the names has no mark beyond its log.
pub const END_MARK: &str = "end-of-log";
/// No segment has this number.
const AS_SEGMENT: u64 = 0;
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The last batch that is known to have been durable. It is 0 without an intact mark of this owner.
pub(super) fn read(disk: &dyn Disk, owner: Option<&str>) -> u64 {
    let mut bytes = [0; SECTOR_BYTES];
    let read = disk.open(END_MARK).and_then(|file| file.read_at(&mut bytes, 0));
    match (read, sector::parse(&bytes, AS_SEGMENT, 0)) {
        (Ok(_), Sector::Valid(mark)) if Some(mark.payload) == owner.map(str::as_bytes) => mark.batch,
        _ => 0,
    }
}

pub(super) struct EndMark {
    file: Arc<MarkFile>,
    owner: String,
    sector: Vec<u8>,
    _syncs: Worker<()>,
}

struct MarkFile {
    content: Arc<dyn DiskFile>,
    is_unsynced: AtomicBool,
    has_failed: AtomicBool,
}

impl EndMark {
    /// The log must be durable up to `batch`.
    pub(super) fn open(disk: &dyn Disk, owner: &str, batch: u64) -> io::Result<Self> {
        let create = |_| disk.create(END_MARK).and_then(|file| disk.sync().map(|()| file));
        let content = disk.open(END_MARK).or_else(create)?;
        let file = Arc::new(MarkFile { content, is_unsynced: false.into(), has_failed: false.into() });
        let synced = file.clone();
        let run = move |closed: Receiver<()>| loop {
            let is_closed = closed.recv_timeout(SYNC_INTERVAL) != Err(RecvTimeoutError::Timeout);
            if synced.is_unsynced.swap(false, Ordering::AcqRel) {
                synced.warn_once(synced.content.sync());
            }
            if is_closed {
                return;
            }
        };
        let _syncs = Worker::start("log-mark", 0, run)?;
        let mut mark = Self { file, owner: owner.to_owned(), sector: Vec::new(), _syncs };
        mark.advance(batch);
        Ok(mark)
    }

    /// The mark outlasts the process when this returns, and a power cut a second later.
    pub(super) fn advance(&mut self, batch: u64) {
        sector::frame(&mut self.sector, AS_SEGMENT, 0, batch, self.owner.as_bytes());
        self.file.warn_once(self.file.content.write_at(&self.sector, 0));
        self.file.is_unsynced.store(true, Ordering::Release);
    }

    pub(super) fn sync(&self) {
        self.file.warn_once(self.file.content.sync());
    }
}

impl MarkFile {
    /// A failure is no reason to stop an intact log. Each later write replaces the whole mark.
    fn warn_once(&self, written: io::Result<()>) {
        if let Some(error) = written.err().filter(|_| !self.has_failed.swap(true, Ordering::Relaxed)) {
            warn(&error);
        }
    }
}

pub(super) fn warn(error: &io::Error) {
    log::warn!("cannot write {END_MARK}, so a log that loses its end may go unnoticed: {error}");
}
