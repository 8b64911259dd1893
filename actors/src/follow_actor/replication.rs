//! The leader's part: copies the source's keys if it must, applies its revisions, and decides what follows a failure.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt;
use tokio::time::sleep;
use vaultdb_kv::follow::{FollowOutcome, FollowStep, KeyChange, Phase};
use vaultdb_kv::{Backoff, Consistency, Revision, WriteError};

use super::comparison::{Comparison, Revisions};
use super::connection::{check_not_behind, Connection};
use super::copy::Copy;
use super::failure::Failure;
use super::session::Session;
use super::standby::STEP_TIMEOUT;
use super::{leases, lineage, stream};

/// The pause doubles with each failure since the last progress.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// One lost connection is no problem: members of the source restart.
const UNREPORTED_FAILURES_MAX: u32 = 1;
/// After this many refusals for lack of space, which take about ten seconds, a new copy skips what the source has deleted meanwhile.
const SPACE_REFUSALS_MAX: u32 = 10;

pub(super) async fn replicate(session: Session<'_>) -> Infallible {
    let mut replication = Replication {
        session,
        turn: Cell::new(0),
        needs_new_copy: false,
        oversized: None,
        lacks_space: false,
        copy_considered_at: 0,
    };
    loop {
        let Err(failure) = replication.attempt().await;
        let failures = replication.session.failures.get();
        replication.session.failures.set(failures.saturating_add(1));
        if let Err(unreported) = replication.react(failure).await {
            log::debug!("cannot report a failure of following: {unreported}");
        }
        sleep(BACKOFF.pause_after(failures)).await;
    }
}

struct Replication<'a> {
    session: Session<'a>,
    turn: Cell<usize>,
    /// Neither the stream nor a staged copy can be continued.
    needs_new_copy: bool,
    /// No copy can succeed while this key is beyond the limits.
    oversized: Option<Bytes>,
    /// The last attempts were refused for lack of space.
    lacks_space: bool,
    /// The revision of the source at which a copy was last considered for that reason. At the same revision, it would not fit either.
    copy_considered_at: Revision,
}

impl Replication<'_> {
    async fn attempt(&mut self) -> Result<Infallible, Failure> {
        let Session { standby, source, .. } = self.session;
        // A new leader may not have applied all that the last one proposed.
        standby.replica.read_barrier(Consistency::Linearizable.into(), Instant::now() + STEP_TIMEOUT).await?;
        let (position, state) = (standby.replica.store().revision(), standby.replica.store().follow());
        let mut connection = standby.dial(source, &self.turn).await?;
        let head = &connection.first_head;
        if let Some(reason) = standby.find_loop(head) {
            return Err(Failure::Incompatible(reason));
        }
        check_not_behind(head, state.staging().map_or(position, |staging| staging.revision))?;
        if self.lacks_space && head.revision > self.copy_considered_at {
            // A running copy starts over without a check, because the source may have less data now.
            self.needs_new_copy |=
                state.phase() == Phase::Copying || self.has_room_for_copy(&connection, position).await?;
            self.copy_considered_at = head.revision;
            // The next attempts get the full number of refusals.
            self.session.failures.set(0);
        }
        self.check_oversized(&connection).await?;
        if self.needs_new_copy && state.check_readable().is_ok() {
            lineage::check(&self.session, &connection, position).await?;
            // The source may have compacted the first one meanwhile.
            connection.first_head = connection.head().await?;
        }
        if self.needs_new_copy || state.phase() == Phase::Copying {
            let copy = Copy::open(&self.session, &connection, &state, position, !self.needs_new_copy).await?;
            self.needs_new_copy = false;
            copy.finish().await?;
        }
        tokio::select! {
            failure = self.stream(&connection) => failure,
            never = leases::sweep(&self.session, &connection) => match never {},
        }
    }

    /// Returns whether a copy would fit into the free space. A copy needs room for old and new values together, so the stream is preferred.
    async fn has_room_for_copy(&self, connection: &Connection, position: Revision) -> Result<bool, Failure> {
        let standby = self.session.standby;
        let free_bytes = standby.state.options.disk_budget.plan().free_bytes;
        let revisions = Revisions { local: position, source: connection.first_head.revision };
        let mut comparison =
            Comparison::begin(standby, connection, revisions, None, self.session.patience()).await?;
        let mut needed_bytes = 0;
        while let Some(stretch) = comparison.next().await? {
            let puts = stretch.changes.iter().filter(|change| change.put.is_some());
            // Each value is written twice: when it is staged, and by the commit.
            needed_bytes += 2 * puts.map(KeyChange::bytes).sum::<usize>() as u64;
            if needed_bytes > free_bytes {
                log::warn!(
                    "the changes of the source wait for disk space, and a new copy would not fit either"
                );
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn stream(&self, connection: &Connection) -> Result<Infallible, Failure> {
        match stream::apply(&self.session, connection, stream::Start::AtPosition).await {
            // A VaultDB that has taken a copy itself has the state at that revision, but only the events after it.
            Err(Failure::Gap(_)) if connection.first_head.is_vaultdb => {
                stream::apply(&self.session, connection, stream::Start::AfterPosition).await
            }
            failure => failure,
        }
    }

    async fn check_oversized(&mut self, connection: &Connection) -> Result<(), Failure> {
        let Some(key) = &self.oversized else { return Ok(()) };
        let mut pages = connection.client.pages(connection.first_head.revision, key.clone());
        let page = connection.call(self.session.patience(), pages.try_next()).await?;
        if let Some((first, record)) = page.and_then(|page| page.records.into_iter().next()) {
            self.session.standby.admit(first, Some(record))?;
        }
        self.oversized = None;
        Ok(())
    }

    async fn react(&mut self, failure: Failure) -> Result<(), Failure> {
        let (session, reason) = (&self.session, failure.to_string());
        let is_repeated = session.failures.get() > UNREPORTED_FAILURES_MAX;
        let is_out_of_space = matches!(failure, Failure::Write(WriteError::OutOfSpace(_)));
        self.lacks_space = is_out_of_space && session.failures.get() >= SPACE_REFUSALS_MAX;
        let is_problem = match failure {
            Failure::Incompatible(_) => return session.propose(FollowStep::halt(&reason)).await,
            Failure::Gap(_) => {
                log::warn!("copying the source again: {reason}");
                self.needs_new_copy = true;
                is_repeated
            }
            Failure::Oversized { key, .. } => {
                (self.oversized, self.needs_new_copy) = (Some(key), true);
                true
            }
            Failure::Silent(_) => {
                session.grow_patience();
                is_repeated
            }
            Failure::NotApplied(FollowOutcome::Stale) => false,
            Failure::Refused(_) | Failure::NotApplied(_) | Failure::Write(WriteError::OutOfSpace(_)) => true,
            Failure::Unavailable(_) | Failure::Behind(_) | Failure::Read(_) | Failure::Write(_) => {
                is_repeated
            }
        };
        if !is_problem {
            log::debug!("following is interrupted: {reason} (retrying)");
            return Ok(());
        }
        session.note_problem(Some(&reason)).await
    }
}
