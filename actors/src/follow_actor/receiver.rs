//! Watches the source, and cuts its events into log entries. While one entry is replicated, the next one gathers.
//!
//! Invariant: an entry passes a revision only if all its events were received.

use std::future::Future;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::StreamExt;
use tokio::time::timeout;
use vaultdb_kv::follow::{fingerprint, KeyChange};
use vaultdb_kv::Revision;

use super::backlog::{Backlog, Entry};
use super::connection::{Connection, BUSY_TIME_MAX};
use super::failure::Failure;
use super::overlap::Overlap;
use super::session::Session;
use crate::source::interface::{SourceError, SourceEvent, SourceStream, WatchPart};

/// How often a watch without events is compared with the revision of the source.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// The watch repeats the last applied revision. That shows whether the source still has the same history. It also protects against
    /// etcd, which loses the deletes of the revision at which it has compacted: that can then only be a revision that was applied already.
    AtPosition,
    AfterPosition,
}

/// What this cluster knows of the events at its position. The source must still have the same events.
pub(super) enum Known {
    /// The events are in the store.
    Applied(Overlap),
    /// The events are in a staged copy. `expected` is the [`fingerprint`] of the last one, and `seen` that of the last one which the watch
    /// has sent.
    Staged { expected: Option<u32>, seen: Option<u32> },
}

impl Known {
    fn add(&mut self, event: SourceEvent) {
        match self {
            Known::Applied(overlap) => overlap.add(event),
            Known::Staged { seen, .. } => {
                *seen = Some(fingerprint(&event.key, event.after.as_ref().map(|record| &record.value)))
            }
        }
    }

    async fn check(self, session: &Session<'_>, position: Revision) -> Result<(), Failure> {
        match self {
            Known::Applied(overlap) => overlap.check(session.standby, position).await,
            Known::Staged { expected: Some(expected), seen: Some(seen) } if expected != seen => {
                Err(Failure::Gap(format!("the source has other events at revision {position} than before")))
            }
            Known::Staged { .. } => Ok(()),
        }
    }
}

/// The time in which the source has had revisions, and the watch has sent none.
struct Lag {
    since: Instant,
    /// The connection has had `received_bytes` since then.
    silent_since: Instant,
    received_bytes: u64,
}

pub(super) struct Receiver<'a> {
    session: &'a Session<'a>,
    connection: &'a Connection,
    parts: SourceStream<WatchPart>,
    backlog: Backlog,
    /// This is kept until it has been checked, which happens before the first entry.
    known: Option<Known>,
    /// Whether the events are for a copy. If so, a watch that has caught up does not mean that all is well.
    is_for_copy: bool,
    /// A failure of the watch. It is returned once the revisions before it are applied.
    failure: Option<Failure>,
}

impl<'a> Receiver<'a> {
    pub fn open(
        session: &'a Session<'a>,
        connection: &'a Connection,
        position: Revision,
        start: Start,
        known: Known,
    ) -> Self {
        Self {
            session,
            connection,
            parts: connection.client.watch(position + u64::from(start == Start::AfterPosition)),
            backlog: Backlog::new(position),
            is_for_copy: matches!(known, Known::Staged { .. }),
            known: Some(known),
            failure: None,
        }
    }

    /// Gathers the next entry until `proposing` is done.
    pub async fn receive_during<T>(&mut self, proposing: impl Future<Output = T>) -> T {
        let mut proposing = pin!(proposing);
        loop {
            tokio::select! {
                proposed = &mut proposing => return proposed,
                part = self.parts.next(), if self.wants_more() => self.accept(part),
            }
        }
    }

    fn wants_more(&self) -> bool {
        self.failure.is_none() && !self.backlog.is_full()
    }

    pub async fn next_entry(&mut self) -> Result<Entry, Failure> {
        let mut lag = None;
        let mut checked = Instant::now();
        loop {
            if let Some(entry) = self.backlog.take() {
                return Ok(entry);
            }
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
            if let Ok(part) = timeout(IDLE_CHECK_INTERVAL, self.parts.next()).await {
                if matches!(part, Some(Ok(WatchPart::Events { .. }))) {
                    lag = None;
                }
                self.accept_checked(part).await?;
            }
            if checked.elapsed() >= IDLE_CHECK_INTERVAL {
                checked = Instant::now();
                self.check_silence(&mut lag).await?;
            }
        }
    }

    /// Like [`Receiver::accept`], for a part that may have events of the position.
    async fn accept_checked(
        &mut self,
        mut part: Option<Result<WatchPart, SourceError>>,
    ) -> Result<(), Failure> {
        let position = self.backlog.complete();
        if let (Some(known), Some(Ok(WatchPart::Events { events, is_fragment }))) =
            (&mut self.known, &mut part)
        {
            let count = events.partition_point(|event| event.revision == position);
            for event in events.drain(..count) {
                known.add(event);
            }
            let has_whole_position = !*is_fragment || !events.is_empty();
            if let Some(known) = self.known.take_if(|_| has_whole_position) {
                known.check(self.session, position).await?;
            }
        }
        self.accept(part);
        // If a progress notice has passed a position without events, there is nothing left to check.
        if self.backlog.complete() > position {
            self.known = None;
        }
        Ok(())
    }

    fn accept(&mut self, part: Option<Result<WatchPart, SourceError>>) {
        let url = &self.connection.url;
        self.failure = match part {
            Some(Ok(WatchPart::Events { events, is_fragment })) => self.add_events(events, is_fragment).err(),
            Some(Ok(WatchPart::Progress(revision))) => {
                // The progress notices of etcd cannot be trusted.
                if self.connection.first_head.is_vaultdb {
                    self.backlog.complete_to(revision);
                }
                None
            }
            Some(Err(error)) => Some(Failure::of_source(url, &error)),
            None => Some(Failure::Unavailable(format!("{url}: the watch ended"))),
        };
    }

    fn add_events(&mut self, events: Vec<SourceEvent>, is_fragment: bool) -> Result<(), Failure> {
        let url = &self.connection.url;
        let last = events.last().map(|event| event.revision);
        for SourceEvent { key, revision, after, implicit_ttl } in events {
            let received = self.backlog.received();
            if revision < received || revision <= self.backlog.complete() {
                return Err(Failure::Unavailable(format!("{url}: the watch sent revisions out of order")));
            }
            if revision > received + 1 && !self.connection.first_head.is_vaultdb {
                return Err(Failure::Gap(format!("{url}: the watch skipped revision {}", received + 1)));
            }
            self.backlog.complete_to(revision - 1);
            let mut change = match self.session.standby.admit(key, after)? {
                (key, Some(record)) => KeyChange::put(key, record),
                (key, None) => KeyChange::delete(key, revision),
            };
            if let Some(ttl) = implicit_ttl {
                change.set_implicit_ttl(ttl);
            }
            self.backlog.push(change);
        }
        if !is_fragment {
            self.backlog.complete_to(last.unwrap_or(self.backlog.received()));
        }
        Ok(())
    }

    /// Fails if the source has had revisions for too long that the watch does not send. A connection can die without an error, and only
    /// this shows it.
    async fn check_silence(&self, lag: &mut Option<Lag>) -> Result<(), Failure> {
        let Session { standby, source, .. } = self.session;
        let latest =
            standby.state.source_contact.latest(source).max(Some(self.connection.first_head.revision));
        if latest <= Some(self.backlog.complete()) {
            *lag = None;
            return if self.is_for_copy { Ok(()) } else { self.session.note_caught_up().await };
        }
        let (now, received_bytes) = (Instant::now(), self.connection.client.received_bytes());
        let lag = lag.get_or_insert(Lag { since: now, silent_since: now, received_bytes });
        if received_bytes > lag.received_bytes {
            *lag = Lag { silent_since: now, received_bytes, ..*lag };
        }
        match now - lag.silent_since < self.session.patience() && now - lag.since < BUSY_TIME_MAX {
            true => Ok(()),
            false => Err(Failure::Silent(format!("{}: the watch sends no events", self.connection.url))),
        }
    }
}
