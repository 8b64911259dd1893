//! Sends a revision that a watch yields in parts: as fragments if the client allows them, otherwise as one message. In gRPC
//! that is sent in pieces. In JSON it is gathered first, because clients of the gateway take each HTTP chunk for a message.
//!
//! Invariant: after the first part, any error ends the whole stream. The client then drops what it has, and resumes before the
//! revision.

use tokio::sync::OwnedSemaphorePermit;
use vaultdb_actors::{reserve_message, Watch};
use vaultdb_kv::{ReadError, Refusal, Revision};

use super::notice::{self, encoded_size, Notice, ENVELOPE_BYTES};
use crate::call::Call;
use crate::error::Error;
use crate::outbox::Unsent;
use crate::wire::Wire;

pub(super) struct LargeRevision {
    /// The message for the revision. Between two parts, it holds no events.
    notice: Notice,
    /// The encoded part of the message that is not sent yet.
    out: Vec<u8>,
    /// The size of the events that the announced length of the message still has room for. It is `None` if no length was announced.
    unsent_bytes: Option<u64>,
    /// The memory in which a JSON message is gathered.
    reservation: Option<OwnedSemaphorePermit>,
    event_count: usize,
    is_complete: bool,
}

impl LargeRevision {
    /// Prepares to send a revision.
    ///
    /// The inner error means that it cannot be sent. It holds the revision from which the client can watch again, after it has listed its
    /// keys.
    pub(super) async fn begin(
        mut notice: Notice,
        revision: Revision,
        watch: &Watch,
        call: &Call,
    ) -> Result<Result<Self, Revision>, Error> {
        let (wire, with_before) = (call.wire, notice.format.with_before);
        let mut events_bytes = 0;
        if !notice.format.in_fragments {
            events_bytes =
                match watch.measure_parts(move |event| encoded_size(wire, event, with_before)).await {
                    Err(ReadError::Refused(Refusal::Compacted { oldest })) => return Ok(Err(oldest)),
                    measured => measured.map_err(Error::of_later_part)?,
                };
        }
        let mut out = Vec::new();
        let mut reservation = None;
        if wire == Wire::Json && !notice.format.in_fragments {
            let bytes = events_bytes + ENVELOPE_BYTES as u64;
            reservation = reserve_message(&call.worker.node, bytes);
            notice.format.in_fragments = reservation.is_none();
            out.reserve_exact(reservation.as_ref().map_or(0, OwnedSemaphorePermit::num_permits));
        }
        // A gRPC message begins with its length.
        let unsent_bytes = (wire == Wire::Grpc && !notice.format.in_fragments).then_some(events_bytes);
        Ok(match notice::open(wire, &notice.response, events_bytes, &mut out) {
            Ok(()) => Ok(Self { notice, out, unsent_bytes, reservation, event_count: 0, is_complete: false }),
            // No message can hold the revision, so the client must continue after it.
            Err(_) => Err(revision + 1),
        })
    }

    pub(super) fn watch_id(&self) -> i64 {
        self.notice.response.watch_id
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns the next encoded part, or `None` if the connection has no room for it, or if the message is still being gathered.
    pub(super) async fn next(&mut self, watch: &mut Watch, call: &Call) -> Result<Option<Unsent>, Error> {
        let events = watch.next().await.map_err(|error| {
            log::warn!("a watch stream was aborted inside a revision: {error}");
            Error::READ_TIMED_OUT
        })?;
        let outbox = &call.client.outbox;
        if self.reservation.is_none() && !outbox.has_room_for_events() {
            watch.put_back(events);
            return Ok(None);
        }
        self.is_complete = !events.last().is_some_and(|last| last.is_continued());
        let count = events.len();
        if self.notice.format.in_fragments {
            self.notice.events = events;
            let fragments = self.notice.encode(call.wire);
            self.notice.events = Vec::new();
            return Ok(Some(outbox.add(fragments, None).with_events(count)));
        }
        let earlier_bytes = self.out.len();
        notice::push_events(call.wire, &events, self.notice.format, self.event_count == 0, &mut self.out);
        self.event_count += count;
        self.count_sent((self.out.len() - earlier_bytes) as u64)?;
        if self.is_complete {
            notice::close(call.wire, &mut self.out);
        } else if self.reservation.is_some() {
            return Ok(None);
        }
        let mut out = std::mem::take(&mut self.out);
        out.shrink_to_fit();
        let count = if self.reservation.is_some() { self.event_count } else { count };
        Ok(Some(outbox.add(out, self.reservation.take()).with_events(count)))
    }

    /// Fails if the events no longer have the announced length. After a compaction at their revision, the cleanup or a snapshot
    /// may take their previous values away. The client would then read the next message as a part of this one.
    fn count_sent(&mut self, bytes: u64) -> Result<(), Error> {
        let Some(unsent_bytes) = &mut self.unsent_bytes else { return Ok(()) };
        let fits = if self.is_complete { bytes == *unsent_bytes } else { bytes < *unsent_bytes };
        if !fits {
            log::warn!("a watch stream was aborted inside a revision: its previous values were compacted");
            return Err(Error::READ_TIMED_OUT);
        }
        *unsent_bytes -= bytes;
        Ok(())
    }
}
