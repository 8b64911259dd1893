//! Holds the state that a leader keeps between its attempts to follow the source.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::follow::{FollowStep, Source};
use vaultdb_kv::Revision;

use super::connection::CALL_TIMEOUT;
use super::failure::Failure;
use super::standby::Standby;

/// A source that prepares a huge revision looks like a dead connection. So each silence doubles the patience, up to this.
const PATIENCE_MAX: Duration = Duration::from_secs(96);
const SPACE_POLL: Duration = Duration::from_millis(250);
/// A node that is short of space gets this long to free some. That is enough to repeat one failed compaction.
const FREEING_TIME: Duration = Duration::from_secs(15);

pub(super) struct Session<'a> {
    pub standby: &'a Standby,
    pub source: &'a Source,
    pub epoch: u64,
    /// The number of failures since the last progress.
    pub failures: Cell<u32>,
    /// A large revision whose keys ascend only in its first parts.
    pub unsorted: Cell<Option<Revision>>,
    patience: Cell<Duration>,
    /// This is the time at which a step first found the disk short of space. It is `None` while the disk is open.
    short_since: Cell<Option<Instant>>,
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
            short_since: Cell::new(None),
        }
    }

    pub async fn propose(&self, step: FollowStep) -> Result<(), Failure> {
        // Staged changes replace no values yet, so they leave no history to free.
        if matches!(step, FollowStep::Apply { .. }) && step.grows() {
            self.wait_while_freeing().await;
        }
        self.standby.propose(self.epoch, step).await
    }

    /// Lets a node that is short of space free its history first. Further values would take the headroom that its compactions need for that.
    async fn wait_while_freeing(&self) {
        while !self.standby.state.options.disk_budget.plan().is_open() {
            let since = self.short_since.get().unwrap_or_else(Instant::now);
            self.short_since.set(Some(since));
            if since.elapsed() >= FREEING_TIME {
                return;
            }
            sleep(SPACE_POLL).await;
        }
        self.short_since.set(None);
    }

    /// Commits what is staged, once the disk has room for it. A commit writes all of it a second time, and a disk that fills up meanwhile
    /// stops the node.
    pub async fn commit(&self, sequence: u64) -> Result<(), Failure> {
        let state = &self.standby.state;
        let follow = self.standby.replica.store().follow();
        let bytes = follow.staging().map_or(0, |staging| staging.bytes);
        while state.options.disk_budget.plan().delete_bytes < bytes {
            let name = &state.info.name;
            let problem = format!(
                "{name} needs {bytes} free bytes to commit what it has received: free space on all nodes"
            );
            self.note_problem(Some(&problem)).await?;
            sleep(SPACE_POLL).await;
        }
        self.propose(FollowStep::Commit { sequence }).await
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
