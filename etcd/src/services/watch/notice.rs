//! A message to a watching client, and its encoding.

use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::message;
use vaultdb_actors::{WatchEvent, WatchEvents};
use vaultdb_kv::{KeyEvent, Revision};

use crate::error::Error;
use crate::pieces;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::services::kv::response::key_value;
use crate::wire::{Wire, STREAMED_JSON};

/// The watch id in the responses to progress requests and to refused watches.
pub(super) const NO_WATCH: i64 = -1;
/// The size limit for the events of one fragment, unless it has only one event. With their framing they stay below etcd's 2 MiB.
const FRAGMENT_BYTES_MAX: usize = 1536 * 1024;
/// The number of the field `events`.
const EVENTS_TAG: u32 = 11;
/// A generous estimate of the size of a message without its events.
pub(super) const ENVELOPE_BYTES: usize = 256;
/// Watchers share the gRPC encoding of events up to this size. Encoding a larger event is mostly copying its values, which a shared
/// encoding would not save.
const SHARED_BYTES_MAX: usize = 1_024;

/// How a watch wants its events.
#[derive(Clone, Copy, Default)]
pub(super) struct Format {
    pub(super) with_before: bool,
    pub(super) in_fragments: bool,
}

#[derive(Default)]
pub(super) struct Notice {
    /// The response without its events. The session adds the header.
    pub(super) response: WatchResponse,
    pub(super) revision: Revision,
    pub(super) events: WatchEvents,
    pub(super) format: Format,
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

    pub(super) fn events(watch_id: i64, revision: Revision, events: WatchEvents, format: Format) -> Self {
        Self { events, format, ..Self::progress(watch_id, revision) }
    }

    /// Encodes the notice as one message, or as fragments that follow each other directly. If the revision continues after these events,
    /// the last message is a fragment, too.
    pub(super) fn encode(&self, wire: Wire) -> Vec<u8> {
        let mut out = Vec::new();
        let mut rest = &self.events[..];
        while !rest.is_empty() {
            let (count, bytes) = self.first_message(wire, rest);
            assert!(count > 0, "each message takes at least one event");
            let (events, later) = rest.split_at(count);
            let fragment = !later.is_empty() || events[count - 1].is_continued();
            out.reserve_exact(ENVELOPE_BYTES + bytes);
            open(wire, &WatchResponse { fragment, ..self.response.clone() }, bytes as u64, &mut out)
                .expect("events in memory have far less than 4 GiB");
            push_events(wire, events, self.format, true, &mut out);
            close(wire, &mut out);
            rest = later;
        }
        if out.is_empty() {
            return wire.encode_streamed(&self.response);
        }
        out
    }

    /// Returns how many of these events go into the next message, and their encoded size.
    fn first_message(&self, wire: Wire, events: &[Arc<WatchEvent>]) -> (usize, usize) {
        let Format { with_before, in_fragments } = self.format;
        let mut binary_bytes = 0;
        let mut bytes = 0;
        for (count, change) in events.iter().enumerate() {
            binary_bytes += shared_binary(change, with_before)
                .map_or_else(|| binary_size(change, with_before), Bytes::len);
            // JSON has no limit, and two messages would share one HTTP chunk.
            if in_fragments && wire == Wire::Grpc && count > 0 && binary_bytes > FRAGMENT_BYTES_MAX {
                return (count, bytes);
            }
            bytes = match wire {
                Wire::Grpc => binary_bytes,
                Wire::Json => bytes + 1 + change.encoded(with_before, json).len(),
            };
        }
        (events.len(), bytes)
    }
}

/// Begins a message whose events have the size `events_bytes`. The size matters only for gRPC.
pub(super) fn open(
    wire: Wire,
    response: &WatchResponse,
    events_bytes: u64,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    if wire == Wire::Json {
        out.extend_from_slice(STREAMED_JSON[0]);
    }
    pieces::open(wire, response, "events", events_bytes, out)
}

pub(super) fn push_events(
    wire: Wire,
    events: &[Arc<WatchEvent>],
    format: Format,
    are_first: bool,
    out: &mut Vec<u8>,
) {
    for (index, change) in events.iter().enumerate() {
        match wire {
            Wire::Grpc => match shared_binary(change, format.with_before) {
                Some(encoded) => out.extend_from_slice(encoded),
                None => message::encode(EVENTS_TAG, &event(change, format.with_before), out),
            },
            Wire::Json => {
                let follows_event = index > 0 || !are_first;
                if follows_event {
                    out.push(b',');
                }
                out.extend_from_slice(change.encoded(format.with_before, json));
            }
        }
    }
}

pub(super) fn close(wire: Wire, out: &mut Vec<u8>) {
    if wire == Wire::Json {
        pieces::close(wire, &WatchResponse::default(), out);
        out.extend_from_slice(STREAMED_JSON[1]);
    }
}

/// Returns the size of an event in a message, with its separator.
pub(super) fn encoded_size(wire: Wire, change: &KeyEvent, with_before: bool) -> usize {
    match wire {
        Wire::Grpc => binary_size(change, with_before),
        Wire::Json => json(change, with_before).len() + 1,
    }
}

/// Returns the size of an event in a gRPC message.
fn binary_size(change: &KeyEvent, with_before: bool) -> usize {
    message::encoded_len(EVENTS_TAG, &event(change, with_before))
}

/// Returns the gRPC encoding of a small event, which is computed once for all watchers. Returns `None` for a large event.
fn shared_binary(change: &WatchEvent, with_before: bool) -> Option<&Bytes> {
    let encode = |change: &KeyEvent, with_before| {
        let event = event(change, with_before);
        let mut encoded = Vec::with_capacity(message::encoded_len(EVENTS_TAG, &event));
        message::encode(EVENTS_TAG, &event, &mut encoded);
        encoded.into()
    };
    (change.bytes() <= SHARED_BYTES_MAX).then(|| change.encoded_binary(with_before, encode))
}

fn json(change: &KeyEvent, with_before: bool) -> Bytes {
    // Parsers of JSON may refuse a field that they do not know.
    let event = Event { implicit_ttl: 0, ..event(change, with_before) };
    Wire::Json.encode(&event).into_boxed_slice().into()
}

fn event(KeyEvent { key, revision, before, after, new_lease, .. }: &KeyEvent, with_before: bool) -> Event {
    let (kind, kv) = match after {
        Some(after) => (EventType::Put, key_value((key.clone(), after.clone()))),
        None => (
            EventType::Delete,
            KeyValue { key: key.clone().into(), mod_revision: *revision as i64, ..KeyValue::default() },
        ),
    };
    // The event may have the previous value only because another watch of the key has asked for it.
    let before = before.as_ref().filter(|_| with_before);
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: before.map(|before| key_value((key.clone(), before.clone()))),
        implicit_ttl: new_lease.as_ref().map_or(0, |terms| terms.ttl.seconds()),
    }
}
