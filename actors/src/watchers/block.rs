//! Events in memory, shared by the watchers of one worker.

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use vaultdb_kv::{KeyEvent, KeyEvents, Revision};

/// About what an event takes besides its key and values, in memory and in an answer.
const EVENT_OVERHEAD_BYTES: usize = 256;
/// The newest block stays even if it is larger.
const RING_BYTES_MAX: usize = 8 << 20;

/// The events of whole revisions, in order: about 16 KiB, or more if the last revision is large.
pub type WatchEvents = Vec<Arc<WatchEvent>>;

/// May have [`KeyEvent::before`] because another watcher asked for it.
#[derive(Debug)]
pub struct WatchEvent {
    event: KeyEvent,
    /// Without and with the old value.
    encoded: [OnceLock<Bytes>; 2],
}

impl WatchEvent {
    /// Encodes the event once for all watchers. A worker serves one protocol, so they all pass the same function.
    pub fn encoded(&self, with_before: bool, encode: fn(&KeyEvent, bool) -> Bytes) -> &Bytes {
        self.encoded[usize::from(with_before)].get_or_init(|| encode(&self.event, with_before))
    }
}

impl Deref for WatchEvent {
    type Target = KeyEvent;

    fn deref(&self) -> &KeyEvent {
        &self.event
    }
}

pub(super) fn event_bytes(event: &KeyEvent) -> usize {
    let values = event.before.iter().chain(&event.after).map(|version| version.value.len());
    EVENT_OVERHEAD_BYTES + event.key.as_bytes().len() + values.sum::<usize>()
}

/// The result of one read. Complete only for the watchers that it was read for.
pub(super) struct Block {
    pub revisions: Range<Revision>,
    events: WatchEvents,
    bytes: usize,
}

impl Block {
    pub fn new(from: Revision, KeyEvents { events, next }: KeyEvents) -> Arc<Self> {
        let bytes = events.iter().map(event_bytes).sum();
        let share = |event| Arc::new(WatchEvent { event, encoded: Default::default() });
        Arc::new(Self { revisions: from..next, events: events.into_iter().map(share).collect(), bytes })
    }

    pub fn events_from(&self, revision: Revision) -> &[Arc<WatchEvent>] {
        &self.events[self.events.partition_point(|event| event.revision < revision)..]
    }
}

/// Keeps the latest blocks that have events.
#[derive(Default)]
pub(super) struct Ring {
    blocks: VecDeque<Arc<Block>>,
    bytes: usize,
}

impl Ring {
    /// Returns the end of the last block that was dropped to make room.
    pub fn push(&mut self, block: Arc<Block>) -> Option<Revision> {
        if block.events.is_empty() {
            return None;
        }
        self.bytes += block.bytes;
        let mut dropped_until = None;
        while self.bytes > RING_BYTES_MAX {
            let Some(oldest) = self.blocks.pop_front() else { break };
            self.bytes -= oldest.bytes;
            dropped_until = Some(oldest.revisions.end);
        }
        self.blocks.push_back(block);
        dropped_until
    }
}

/// The wanted events of the latest revisions.
#[derive(Default)]
pub(super) struct Recent {
    pub revisions: Range<Revision>,
    ring: Ring,
}

impl Recent {
    pub fn starting_at(revision: Revision) -> Self {
        Self { revisions: revision..revision, ring: Ring::default() }
    }

    pub fn push(&mut self, read: KeyEvents) {
        let from = std::mem::replace(&mut self.revisions.end, read.next);
        if let Some(dropped_until) = self.ring.push(Block::new(from, read)) {
            self.revisions.start = dropped_until;
        }
    }

    pub fn events_from(&self, revision: Revision) -> impl Iterator<Item = &Arc<WatchEvent>> {
        let first = self.ring.blocks.partition_point(|block| block.revisions.end <= revision);
        self.ring.blocks.range(first..).flat_map(move |block| block.events_from(revision))
    }
}
