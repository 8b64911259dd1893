//! A message to a watching client, and its encoding.

use prost::Message;
use tokio::task::spawn_blocking;
use vaultdb_actors::WatchEvents;
use vaultdb_kv::{KeyEvent, Revision};

use crate::call::{Call, INLINE_ENCODING_BYTES_MAX};
use crate::outbox::Unsent;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::services::kv::response::key_value;
use crate::wire::Wire;

/// In answers to progress requests and to refused watches.
pub(super) const NO_WATCH: i64 = -1;
/// Events of one fragment, unless it has only one. With their framing they stay below etcd's 2 MiB.
const FRAGMENT_BYTES_MAX: usize = 1536 * 1024;
/// What an event costs besides its key and values.
const EVENT_BYTES: usize = 64;

/// How a watch wants its events.
#[derive(Clone, Copy, Default)]
pub(super) struct Format {
    pub(super) with_before: bool,
    pub(super) in_fragments: bool,
}

#[derive(Default)]
pub(super) struct Notice {
    /// Without its header and events.
    response: WatchResponse,
    revision: Revision,
    events: WatchEvents,
    format: Format,
}

impl Notice {
    fn new(revision: Revision, response: WatchResponse) -> Self {
        Self { response, revision, ..Self::default() }
    }

    pub(super) fn created(watch_id: i64, revision: Revision) -> Self {
        Self::new(revision, WatchResponse { watch_id, created: true, ..Default::default() })
    }

    pub(super) fn refused(reason: impl Into<String>, revision: Revision) -> Self {
        let created = Self::created(NO_WATCH, revision).response;
        Self::new(revision, WatchResponse { canceled: true, cancel_reason: reason.into(), ..created })
    }

    pub(super) fn canceled(watch_id: i64, revision: Revision) -> Self {
        Self::new(revision, WatchResponse { watch_id, canceled: true, ..Default::default() })
    }

    pub(super) fn compacted(watch_id: i64, oldest: Revision) -> Self {
        Self::new(
            0,
            WatchResponse { watch_id, canceled: true, compact_revision: oldest as i64, ..Default::default() },
        )
    }

    pub(super) fn progress(watch_id: i64, revision: Revision) -> Self {
        Self::new(revision, WatchResponse { watch_id, ..Default::default() })
    }

    /// With these, the client has all events up to `revision`.
    pub(super) fn events(watch_id: i64, revision: Revision, events: WatchEvents, format: Format) -> Self {
        Self { events, format, ..Self::progress(watch_id, revision) }
    }

    /// Waits for room first. Until then, the events are shared with other watches.
    pub(super) async fn send(mut self, call: &Call) -> Unsent {
        let (outbox, wire) = (&call.client.outbox, call.wire);
        self.response.header = call.worker.header(self.revision);
        outbox.wait_for_room().await;
        if self.events.iter().map(|event| size(event)).sum::<usize>() <= INLINE_ENCODING_BYTES_MAX {
            return outbox.add(self.encode(wire), None);
        }
        // One at a time, or all watchers of a key would find the same room.
        let _turn = loop {
            let turn = call.worker.large_events.lock().await;
            if outbox.has_room() {
                break turn;
            }
            drop(turn);
            outbox.wait_for_room().await;
        };
        outbox.add(spawn_blocking(move || self.encode(wire)).await.expect("encoding does not panic"), None)
    }

    /// Fragments follow each other directly.
    fn encode(self, wire: Wire) -> Vec<u8> {
        let Self { mut response, events, format, .. } = self;
        let (mut fragments, mut bytes) = (Vec::new(), 0);
        for event in events.iter().map(|change| event(change, format)) {
            let length = if format.in_fragments { event.encoded_len() } else { 0 };
            if bytes > 0 && bytes + length > FRAGMENT_BYTES_MAX {
                let events = std::mem::take(&mut response.events);
                fragments.extend(wire.encode_streamed(&WatchResponse {
                    events,
                    fragment: true,
                    ..response.clone()
                }));
                bytes = 0;
            }
            bytes += length;
            response.events.push(event);
        }
        let last = wire.encode_streamed(&response);
        if fragments.is_empty() {
            return last;
        }
        fragments.extend(last);
        fragments
    }
}

fn size(event: &KeyEvent) -> usize {
    let values = event.before.iter().chain(&event.after).map(|versioned| versioned.value.len());
    EVENT_BYTES + event.key.as_bytes().len() + values.sum::<usize>()
}

fn event(KeyEvent { key, revision, before, after, .. }: &KeyEvent, format: Format) -> Event {
    let (kind, kv) = match after {
        Some(after) => (EventType::Put, key_value((key.clone(), after.clone()))),
        None => (
            EventType::Delete,
            KeyValue { key: key.clone().into(), mod_revision: *revision as i64, ..KeyValue::default() },
        ),
    };
    // Another watch of the key may have asked for it.
    let before = before.as_ref().filter(|_| format.with_before);
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: before.map(|before| key_value((key.clone(), before.clone()))),
    }
}
