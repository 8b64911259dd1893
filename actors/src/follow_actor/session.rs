//! Holds the state that a leader keeps between its attempts to follow the source.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_kv::follow::{FollowStep, Source};
use vaultdb_kv::Revision;

use super::connection::CALL_TIMEOUT;
use super::failure::Failure;
use super::standby::Standby;

/// A source that prepares a huge revision looks like a dead connection. So each silence doubles the patience, up to this.
const PATIENCE_MAX: Duration = Duration::from_secs(96);
const SPACE_POLL: Duration = Duration::from_millis(250);

pub(super) struct Session<'a> {
    pub standby: &'a Standby,
    pub source: &'a Source,
    pub epoch: u64,
    /// The number of failures since the last progress.
    pub failures: Cell<u32>,
    /// A large revision whose keys ascend only in its first parts.
    pub unsorted: Cell<Option<Revision>>,
    patience: Cell<Duration>,
}

impl<'a> Session<'a> {
    pub fn new(standby: &'a Standby, source: &'a Source, epoch: u64) -> Self {
        Self {
            standby,
            source,
            epoch,
            failures: Cell::new(0),
            unsorted: Cell::new(None),
            patience: Cell::new(CALL_TIMEOUT),
        }
    }

    pub async fn propose(&self, step: FollowStep) -> Result<(), Failure> {
        self.standby.propose(self.epoch, step).await
    }

    /// Commits what is staged, once the disk has room for it. A commit writes all of it a second time, and a disk that fills up meanwhile
    /// stops the node.
    pub async fn commit(&self, sequence: u64) -> Result<(), Failure> {
        while let Err(problem) = self.check_room_for_commit() {
            self.note_problem(Some(&problem.to_string())).await?;
            sleep(SPACE_POLL).await;
        }
        self.propose(FollowStep::Commit { sequence }).await
    }

    pub fn check_room_for_commit(&self) -> Result<(), Failure> {
        let state = &self.standby.state;
        let bytes = self.standby.replica.store().follow().staging().map_or(0, |staging| staging.bytes);
        if state.options.disk_budget.plan().delete_bytes >= bytes {
            return Ok(());
        }
        let name = &state.info.name;
        Err(Failure::NoRoom(format!(
            "{name} needs {bytes} free bytes to commit what it has received: free space on all nodes"
        )))
    }

    /// Returns how long the source may take for a page, or for events that it is known to have.
    pub fn patience(&self) -> Duration {
        self.patience.get()
    }

    pub fn grow_patience(&self) {
        self.patience.set(PATIENCE_MAX.min(self.patience() * 2));
    }

    /// Replicates the current problem, or its end, to all nodes. It does nothing if they know it already.
    pub async fn note_problem(&self, problem: Option<&str>) -> Result<(), Failure> {
        let state = self.standby.replica.store().follow();
        let noted = state.following.as_ref().and_then(|following| following.problem.as_deref());
        let step = FollowStep::note_problem(problem);
        match step == FollowStep::note_problem(noted) {
            true => Ok(()),
            false => self.propose(step).await,
        }
    }

    pub async fn note_progress(&self) -> Result<(), Failure> {
        self.failures.set(0);
        self.note_problem(None).await
    }

    pub async fn note_caught_up(&self) -> Result<(), Failure> {
        self.patience.set(CALL_TIMEOUT);
        self.note_progress().await
    }
}
