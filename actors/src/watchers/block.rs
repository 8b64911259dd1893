//! Events in memory, shared by the watchers of one worker.
//!
//! Invariant: an event and its encoded copies count towards their ring until the last watcher has dropped the event.

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use vaultdb_kv::{KeyEvent, KeyEvents, Revision};

/// The events of whole revisions, in order: about 16 KiB, or more if the last revision is large. Or one part of a revision that is
/// too large for the memory: see [`WatchEvent::is_continued`].
pub type WatchEvents = Vec<Arc<WatchEvent>>;

/// May have [`KeyEvent::before`] because another watcher asked for it.
#[derive(Debug)]
pub struct WatchEvent {
    event: KeyEvent,
    is_continued: bool,
    /// As text and as binary, each without and with the old value.
    encoded: [[OnceLock<Bytes>; 2]; 2],
    ring_bytes: Arc<AtomicUsize>,
}

impl WatchEvent {
    /// Whether this is the last event of a part, and the watch yields more events of the same revision next.
    pub fn is_continued(&self) -> bool {
        self.is_continued
    }

    /// Encodes the event once for all watchers. A worker keeps one encoding as text, so they all pass the same function.
    pub fn encoded(&self, with_before: bool, encode: fn(&KeyEvent, bool) -> Bytes) -> &Bytes {
        self.encoded_in(0, with_before, encode)
    }

    /// Like [`WatchEvent::encoded`], for the binary encoding of the worker.
    pub fn encoded_binary(&self, with_before: bool, encode: fn(&KeyEvent, bool) -> Bytes) -> &Bytes {
        self.encoded_in(1, with_before, encode)
    }

    fn encoded_in(&self, slot: usize, with_before: bool, encode: fn(&KeyEvent, bool) -> Bytes) -> &Bytes {
        self.encoded[slot][usize::from(with_before)].get_or_init(|| {
            let encoded = encode(&self.event, with_before);
            self.ring_bytes.fetch_add(encoded.len(), Relaxed);
            encoded
        })
    }
}

impl Deref for WatchEvent {
    type Target = KeyEvent;

    fn deref(&self) -> &KeyEvent {
        &self.event
    }
}

impl Drop for WatchEvent {
    fn drop(&mut self) {
        let encoded: usize = self.encoded.iter().flatten().filter_map(OnceLock::get).map(Bytes::len).sum();
        self.ring_bytes.fetch_sub(self.event.bytes() + encoded, Relaxed);
    }
}

/// The result of one read. Complete only for the watchers that it was read for.
pub(super) struct Block {
    pub revisions: Range<Revision>,
    events: WatchEvents,
}

impl Block {
    pub fn events_from(&self, revision: Revision) -> &[Arc<WatchEvent>] {
        &self.events[self.events.partition_point(|event| event.revision < revision)..]
    }
}

/// Keeps the latest blocks that have events. The newest one stays even if it exceeds the limit.
pub(super) struct Ring {
    blocks: VecDeque<Arc<Block>>,
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl Ring {
    pub fn new(bytes_max: usize) -> Self {
        Self { blocks: VecDeque::new(), bytes: Arc::default(), bytes_max }
    }

    /// Continue with [`Ring::trim`].
    pub fn push(
        &mut self,
        revisions: Range<Revision>,
        events: Vec<KeyEvent>,
        is_continued: bool,
    ) -> Arc<Block> {
        self.bytes.fetch_add(events.iter().map(KeyEvent::bytes).sum(), Relaxed);
        let count = events.len();
        let share = |(event, number)| {
            let (is_continued, ring_bytes) = (is_continued && number == count, self.bytes.clone());
            Arc::new(WatchEvent { event, is_continued, encoded: Default::default(), ring_bytes })
        };
        let block = Arc::new(Block { revisions, events: events.into_iter().zip(1..).map(share).collect() });
        if count > 0 {
            self.blocks.push_back(block.clone());
        }
        block
    }

    /// Returns the end of the last block that was dropped to make room.
    pub fn trim(&mut self) -> Option<Revision> {
        let mut dropped_until = None;
        while self.bytes.load(Relaxed) > self.bytes_max && self.blocks.len() > 1 {
            dropped_until = self.blocks.pop_front().map(|oldest| oldest.revisions.end);
        }
        dropped_until
    }
}

/// The wanted events of the latest revisions.
pub(super) struct Recent {
    pub revisions: Range<Revision>,
    ring: Ring,
}

impl Recent {
    pub fn new(bytes_max: usize) -> Self {
        Self { revisions: 0..0, ring: Ring::new(bytes_max) }
    }

    pub fn restart_at(&mut self, revision: Revision) {
        self.revisions = revision..revision;
        self.ring.blocks.clear();
    }

    pub fn push(&mut self, KeyEvents { events, next }: KeyEvents) {
        let from = std::mem::replace(&mut self.revisions.end, next);
        self.ring.push(from..next, events, false);
        self.trim();
    }

    pub fn trim(&mut self) {
        self.revisions.start = self.ring.trim().unwrap_or(self.revisions.start);
    }

    pub fn events_from(&self, revision: Revision) -> impl Iterator<Item = &Arc<WatchEvent>> {
        let first = self.ring.blocks.partition_point(|block| block.revisions.end <= revision);
        self.ring.blocks.range(first..).flat_map(move |block| block.events_from(revision))
    }
}
