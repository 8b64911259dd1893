//! What the callers of the log and its writer thread share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};
use vaultdb_kv::Histogram;

use super::completions::Completions;
use super::entry_index::EntryIndex;
use super::options::LogOptions;
use super::tail::{CachedEntry, Tail};
use crate::types::{LogId, Vote};

pub(super) struct Shared<P> {
    pub state: Mutex<State<P>>,
    /// Signalled when an operation is queued or the log is closing.
    pub work: Condvar,
    pub completions: Arc<Completions>,
    pub fsyncs: Arc<Histogram>,
    pub options: LogOptions,
}

pub(super) struct State<P> {
    pub tail: Tail<P>,
    pub index: EntryIndex,
    pub queue: VecDeque<QueuedOperation<P>>,
    /// Incremented whenever entries may be replaced.
    pub truncations: u64,
    pub active: ActiveSegment,
    /// When entries were last read that are no longer cached.
    pub files_read: Option<Instant>,
    pub closing: bool,
}

/// The newest segment with content.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveSegment {
    pub number: u64,
    /// Durable sectors, which are never written again.
    pub sectors: u64,
}

pub(super) struct QueuedOperation<P> {
    pub number: u64,
    pub bytes: usize,
    pub operation: Operation<P>,
}

pub(super) enum Operation<P> {
    Append(Vec<(LogId, P)>),
    Vote(Vote),
    CloseSegment,
    Truncate(Option<LogId>),
    /// With the entries removed from the cache, which are dropped on another thread.
    Purge(LogId, VecDeque<CachedEntry<P>>),
}
