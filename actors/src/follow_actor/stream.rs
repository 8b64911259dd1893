//! Watches the source and applies each of its revisions under the same number. While one log entry is replicated, the next one
//! gathers.
//!
//! Invariant: the position passes a revision only if all its events were received.

use std::convert::Infallible;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::StreamExt;
use tokio::time::timeout;
use vaultdb_kv::follow::{CopyProgress, FollowStep, KeyChange, StagingKind};
use vaultdb_kv::Revision;

use super::backlog::{Backlog, Entry};
use super::connection::Connection;
use super::failure::Failure;
use super::leases;
use super::overlap::Overlap;
use super::session::Session;
use crate::source::interface::{SourceError, SourceEvent, SourceStream, WatchPart};

/// How often a watch without events is compared with the revision of the source.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// Shows whether the source still has the same history. And etcd loses the deletes of the revision at which it has compacted,
    /// which is then one that was applied already.
    AtPosition,
    AfterPosition,
}

pub(super) async fn apply(
    session: &Session<'_>,
    connection: &Connection,
    start: Start,
) -> Result<Infallible, Failure> {
    let position = session.standby.replica.revision();
    let mut receiver = Receiver {
        session,
        connection,
        parts: connection.client.watch(position + u64::from(start == Start::AfterPosition)),
        backlog: Backlog::new(position),
        overlap: Some(Overlap::default()),
        failure: None,
    };
    let mut proposer = Proposer { session, connection, position, staged: None };
    loop {
        let entry = receiver.next_entry().await?;
        let mut proposing = pin!(proposer.propose(entry));
        loop {
            tokio::select! {
                proposed = &mut proposing => break proposed?,
                part = receiver.parts.next(), if receiver.wants_more() => receiver.accept(part),
            }
        }
    }
}

struct Receiver<'a> {
    session: &'a Session<'a>,
    connection: &'a Connection,
    parts: SourceStream<WatchPart>,
    backlog: Backlog,
    /// Until it is checked, which is before the first entry.
    overlap: Option<Overlap>,
    /// Returned once the revisions before it are applied.
    failure: Option<Failure>,
}

impl Receiver<'_> {
    fn wants_more(&self) -> bool {
        self.failure.is_none() && !self.backlog.is_full()
    }

    async fn next_entry(&mut self) -> Result<Entry, Failure> {
        let mut behind_since = None;
        let mut checked = Instant::now();
        loop {
            if let Some(entry) = self.backlog.take() {
                return Ok(entry);
            }
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
            if let Ok(part) = timeout(IDLE_CHECK_INTERVAL, self.parts.next()).await {
                behind_since = behind_since.filter(|_| !matches!(part, Some(Ok(WatchPart::Events { .. }))));
                self.accept_checked(part).await?;
            }
            if checked.elapsed() >= IDLE_CHECK_INTERVAL {
                checked = Instant::now();
                self.check_silence(&mut behind_since).await?;
            }
        }
    }

    /// Like [`Receiver::accept`], for a part that may have events of the position.
    async fn accept_checked(
        &mut self,
        mut part: Option<Result<WatchPart, SourceError>>,
    ) -> Result<(), Failure> {
        let position = self.backlog.complete();
        if let (Some(overlap), Some(Ok(WatchPart::Events { events, is_fragment }))) =
            (&mut self.overlap, &mut part)
        {
            let known = events.partition_point(|event| event.revision == position);
            events.drain(..known).for_each(|event| overlap.add(event));
            if let Some(overlap) = self.overlap.take_if(|_| !*is_fragment || !events.is_empty()) {
                overlap.check(self.session.standby, position).await?;
            }
        }
        self.accept(part);
        // A progress notice has passed a position without events.
        self.overlap.take_if(|_| self.backlog.complete() > position);
        Ok(())
    }

    fn accept(&mut self, part: Option<Result<WatchPart, SourceError>>) {
        let url = &self.connection.url;
        self.failure = match part {
            Some(Ok(WatchPart::Events { events, is_fragment })) => self.add_events(events, is_fragment).err(),
            Some(Ok(WatchPart::Progress(revision))) => {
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
        let (url, last) = (&self.connection.url, events.last().map(|event| event.revision));
        for SourceEvent { key, revision, after } in events {
            let received = self.backlog.received();
            if revision < received || revision <= self.backlog.complete() {
                return Err(Failure::Unavailable(format!("{url}: the watch sent revisions out of order")));
            }
            if revision > received + 1 && !self.connection.first_head.is_vaultdb {
                return Err(Failure::Gap(format!("{url}: the watch skipped revision {}", received + 1)));
            }
            self.backlog.complete_to(revision - 1);
            self.backlog.push(match self.session.standby.admit(&key, after)? {
                (key, Some(record)) => KeyChange::put(key, record),
                (key, None) => KeyChange::delete(key, revision),
            });
        }
        if !is_fragment {
            self.backlog.complete_to(last.unwrap_or(self.backlog.received()));
        }
        Ok(())
    }

    /// A connection can die without an error. It shows when the source has revisions that the watch does not send.
    async fn check_silence(&self, behind_since: &mut Option<Instant>) -> Result<(), Failure> {
        let Session { standby, source, .. } = self.session;
        let latest =
            standby.state.source_contact.latest(source).max(Some(self.connection.first_head.revision));
        if latest <= Some(self.backlog.complete()) {
            *behind_since = None;
            return self.session.note_caught_up().await;
        }
        match behind_since.get_or_insert_with(Instant::now).elapsed() < self.session.patience() {
            true => Ok(()),
            false => Err(Failure::Silent(format!("{}: the watch sends no events", self.connection.url))),
        }
    }
}

struct Proposer<'a> {
    session: &'a Session<'a>,
    connection: &'a Connection,
    position: Revision,
    /// While a large revision is staged.
    staged: Option<Staged>,
}

struct Staged {
    /// Of the next part.
    sequence: u64,
    /// `None` unless the keys ascend, which saves every node from noting each of them.
    sorted: Option<CopyProgress>,
}

impl Proposer<'_> {
    async fn propose(&mut self, entry: Entry) -> Result<(), Failure> {
        let (Entry::Whole { changes, .. } | Entry::Part { changes, .. }) = &entry;
        leases::add_new(self.session, self.connection, changes).await?;
        self.position = match entry {
            Entry::Whole { until, changes } => {
                self.session.propose(FollowStep::Apply { after: self.position, until, changes }).await?;
                until
            }
            Entry::Part { revision, changes, is_last } => {
                let staged = self.stage(revision, changes).await?;
                if !is_last {
                    self.staged = Some(staged);
                    return Ok(());
                }
                self.session.commit(staged.sequence).await?;
                revision
            }
        };
        self.session.note_progress().await
    }

    async fn stage(&mut self, revision: Revision, changes: Vec<KeyChange>) -> Result<Staged, Failure> {
        let session = self.session;
        let (sequence, sorted) = match self.staged.take() {
            None => {
                let (sequence, kind) = (session.standby.replica.follow().sequence, StagingKind::Revision);
                session
                    .propose(FollowStep::BeginStaging { sequence, after: self.position, revision, kind })
                    .await?;
                let first = (session.unsorted.get() != Some(revision)).then(CopyProgress::default);
                (sequence + 1, first.and_then(|first| first.after_ascending(&changes)))
            }
            Some(Staged { sequence, sorted: None }) => (sequence, None),
            Some(Staged { sequence, sorted: Some(earlier) }) => {
                let Some(sorted) = earlier.after_ascending(&changes) else {
                    // The keys of the earlier parts were not noted, so a repeated one would not be found.
                    session.unsorted.set(Some(revision));
                    return Err(Failure::Unavailable(format!(
                        "revision {revision} is not sorted, and is read again"
                    )));
                };
                (sequence, Some(sorted))
            }
        };
        let progress = sorted.clone().unwrap_or_default();
        session.propose(FollowStep::Stage { sequence, changes, progress }).await?;
        Ok(Staged { sequence: sequence + 1, sorted })
    }
}
