//! The interface of a Raft log.
//!
//! Invariant: `done` is called exactly once for each operation, in the order of the calls, and with `Ok` only after an
//! fdatasync that covers the operation. A failed fsync is final: every later operation fails.

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::sync::mpsc::sync_channel;
use std::sync::Arc;

use vaultdb_kv::Histogram;

use crate::error::StorageError;
use crate::types::{LogId, Throttle, Vote};

/// Called when an operation is durable, or was refused, or has failed. Runs on the log's thread or the caller's, while
/// the log may be locked: it must not block or call the log.
pub type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Changes a log and waits until the change, and every earlier one, is durable.
pub fn durably(change: impl FnOnce(OnDurable) -> io::Result<()>) -> io::Result<()> {
    let (sender, receiver) = sync_channel(1);
    change(Box::new(move |result| drop(sender.send(result))))?;
    receiver.recv().map_err(|_| io::Error::other("the Raft log was closed"))?
}

/// The content of an entry. Cloning must be cheap, since recent entries are kept decoded.
pub trait Payload: Clone + Debug + Send + Sync + 'static {
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(bytes: &[u8]) -> io::Result<Self>;
    /// Approximate size in memory, in bytes.
    fn weight(&self) -> usize;
    /// Whether it is certain that the entry is the first of its term.
    fn begins_term(&self) -> bool {
        false
    }
}

/// `last` equals `purged` if the log has no entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogBounds {
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
}

/// The log and the vote of one node. Operations that change it are called by one thread, in order.
pub trait LogStore<P: Payload>: Send + Sync + 'static {
    fn bounds(&self) -> LogBounds;
    fn vote(&self) -> Option<Vote>;
    fn committed(&self) -> Option<LogId>;

    /// If this returns an error, `done` is called with it, too.
    fn save_vote(&self, vote: Vote, done: OnDurable) -> io::Result<()>;
    /// Written with the next operation. If it is lost, more entries are replayed after a restart.
    fn save_committed(&self, committed: Option<LogId>) -> io::Result<()>;
    /// Adds consecutive entries. They are readable when this returns, and durable when `done` is called.
    fn append(&self, entries: Vec<(LogId, P)>, done: OnDurable) -> io::Result<()>;
    /// Removes all entries after `last`, or all if it is `None`.
    fn truncate_after(&self, last: Option<LogId>) -> io::Result<()>;
    /// Removes all entries up to and including `upto`, which may be beyond the end.
    fn purge(&self, upto: LogId) -> io::Result<()>;
    /// The existing entries of `range`, in order and without gaps. Stops once their weight reaches `bytes_max`, but
    /// returns at least one.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(LogId, P)>>;

    /// Whether these entries can be read without the disk now.
    fn is_cached(&self, _range: &Range<u64>) -> bool {
        true
    }

    /// Approximate size of the entries after `index`; 0 if unknown.
    fn bytes_after(&self, _index: u64) -> u64 {
        0
    }

    /// Index of the first of the newest entries whose total size is at most `bytes_max`, approximately. 0 if all entries
    /// fit, or if unknown.
    fn first_index_within(&self, _bytes_max: u64) -> u64 {
        0
    }

    /// Verifies the checksums of everything durable.
    fn scrub(&self, _throttle: Throttle<'_>) -> Result<bool, StorageError> {
        Ok(true)
    }

    /// Continues in a new file, so that everything before can be given up if it is damaged.
    fn close_segment(&self, done: OnDurable) -> io::Result<()> {
        done(Ok(()));
        Ok(())
    }

    /// Duration of the log's fsyncs; `None` for a log in memory.
    fn fsync_histogram(&self) -> Option<Arc<Histogram>> {
        None
    }
}
