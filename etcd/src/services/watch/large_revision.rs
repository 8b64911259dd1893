//! Sends a revision that a watch yields in parts: as fragments if the client allows them, otherwise as pieces of one message.
//!
//! Invariant: after the first part, any error ends the whole stream. The client then drops what it has, and resumes before the
//! revision.

use vaultdb_actors::Watch;
use vaultdb_kv::{ReadError, Refusal, Revision};

use super::notice::{self, binary_size, Notice};
use crate::call::Call;
use crate::error::Error;
use crate::wire::Wire;

pub(super) struct LargeRevision {
    /// The message for the revision. Between two parts, it holds no events.
    notice: Notice,
    /// The beginning of the message, until it is sent.
    head: Option<Vec<u8>>,
    /// The size of the events that the announced length of the message still has room for. It is `None` if no length was announced.
    unsent_bytes: Option<u64>,
    is_complete: bool,
}

impl LargeRevision {
    /// Prepares to send a revision.
    ///
    /// The inner error means that it cannot be sent. It holds the revision from which the client can watch again, after it has listed its
    /// keys.
    pub(super) async fn begin(
        notice: Notice,
        revision: Revision,
        watch: &Watch,
        wire: Wire,
    ) -> Result<Result<Self, Revision>, Error> {
        let with_before = notice.format.with_before;
        let mut head = Vec::new();
        let mut events_bytes = 0;
        // A gRPC message begins with its length, so the events of a single message must be measured before they are sent.
        let has_length = wire == Wire::Grpc && !notice.format.in_fragments;
        if has_length {
            events_bytes = match watch.measure_parts(move |event| binary_size(event, with_before)).await {
                Err(ReadError::Refused(Refusal::Compacted { oldest })) => return Ok(Err(oldest)),
                measured => measured.map_err(Error::of_later_part)?,
            };
        }
        let unsent_bytes = has_length.then_some(events_bytes);
        Ok(match notice::open(wire, &notice.response, events_bytes, &mut head) {
            Ok(()) => Ok(Self { notice, head: Some(head), unsent_bytes, is_complete: false }),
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

    /// Returns the next encoded part, or `None` if the connection has no room for it.
    pub(super) async fn next(&mut self, watch: &mut Watch, call: &Call) -> Result<Option<Vec<u8>>, Error> {
        let events = watch.next().await.map_err(|error| {
            log::warn!("a watch stream was aborted inside a revision: {error}");
            Error::READ_TIMED_OUT
        })?;
        if !call.client.outbox.has_room() {
            watch.put_back(events);
            return Ok(None);
        }
        self.is_complete = !events.last().is_some_and(|last| last.is_continued());
        if self.notice.format.in_fragments {
            self.notice.events = events;
            let fragments = self.notice.encode(call.wire);
            self.notice.events = Vec::new();
            return Ok(Some(fragments));
        }
        let is_first = self.head.is_some();
        let mut out = self.head.take().unwrap_or_default();
        let head_bytes = out.len();
        notice::push_events(call.wire, &events, self.notice.format, is_first, &mut out);
        self.count_sent((out.len() - head_bytes) as u64)?;
        if self.is_complete {
            notice::close(call.wire, &mut out);
        }
        out.shrink_to_fit();
        Ok(Some(out))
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
