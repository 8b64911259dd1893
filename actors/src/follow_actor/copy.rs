//! Copies the keys of the source: stages their differences to the local keys, then commits them at once.
//!
//! The source may compact a revision sooner than its keys can be read. So a watch *amends* the copy with all events since it began,
//! and after a compaction the remaining keys are read at the revision that the watch has reached.
//!
//! Invariant: the committed keys are those of the source at that revision. A key with an event since the beginning gets its last one,
//! and any other key is the same at all revisions at which it may have been read.

use std::convert::Infallible;

use futures::future::join;
use tokio::sync::{Mutex, MutexGuard};
use vaultdb_kv::follow::{CopyProgress, FollowOutcome, FollowState, FollowStep, Staging, StagingKind};
use vaultdb_kv::{ReadError, Revision};

use super::backlog::Entry;
use super::comparison::{Comparison, Revisions, Stretch};
use super::connection::Connection;
use super::failure::{quoted, Failure};
use super::leases;
use super::receiver::{Known, Receiver, Start};
use super::session::Session;

pub(super) struct Copy<'a> {
    comparison: Comparison<'a>,
    /// At which the comparison reads the source.
    revision: Revision,
    stager: Stager<'a>,
}

struct Stager<'a> {
    session: &'a Session<'a>,
    connection: &'a Connection,
    /// Of the next part. Locked while one is proposed, so keys and amendments take turns.
    sequence: Mutex<u64>,
    /// The local revision.
    position: Revision,
    /// Up to this revision the local keys are those of the source. `None` in the first copy.
    followed: Option<Revision>,
}

impl<'a> Copy<'a> {
    /// Continues the staged copy if there is one and `may_resume`. Otherwise begins one at the revision of the connection.
    pub async fn open(
        session: &'a Session<'a>,
        connection: &'a Connection,
        state: &FollowState,
        position: Revision,
        may_resume: bool,
    ) -> Result<Self, Failure> {
        let staged = state.staging().filter(|staging| may_resume && staging.kind != StagingKind::Revision);
        let revision = staged.map_or(connection.first_head.revision, |staging| staging.revision);
        let progress = staged.map(|staging| staging.progress.clone()).unwrap_or_default();
        let (revisions, last_key) =
            (Revisions { local: position, source: revision }, progress.last_key.as_ref());
        let comparison =
            Comparison::begin(session.standby, connection, revisions, last_key, session.patience()).await?;
        let kind = StagingKind::Copy { source_keys: progress.keys + comparison.source_keys };
        let mut sequence = state.sequence;
        match staged {
            Some(Staging { kind: expected, .. }) if *expected == kind => {}
            // The number of keys has changed with the revision. The watch compares the last event instead.
            Some(Staging { kind: StagingKind::AmendedCopy { .. }, .. }) => {}
            Some(_) => {
                return Err(Failure::Gap(format!(
                    "the source has other keys at revision {revision} than before"
                )))
            }
            None => {
                session
                    .propose(FollowStep::BeginStaging { sequence, after: position, revision, kind })
                    .await?;
                sequence += 1;
            }
        }
        let followed = state.check_readable().is_ok().then_some(position);
        let stager = Stager { session, connection, sequence: Mutex::new(sequence), position, followed };
        Ok(Self { comparison, revision, stager })
    }

    pub async fn finish(self) -> Result<(), Failure> {
        let Self { comparison, revision, stager } = self;
        let complete = async {
            stager.stage_keys(comparison, revision).await?;
            stager.wait_until_whole().await
        };
        let sequence = tokio::select! {
            Err(failure) = stager.amend() => return Err(failure),
            sequence = complete => *sequence?,
        };
        stager.session.commit(sequence).await?;
        stager.session.note_progress().await
    }
}

impl<'a> Stager<'a> {
    async fn stage_keys(
        &self,
        mut comparison: Comparison<'a>,
        mut revision: Revision,
    ) -> Result<(), Failure> {
        let mut staged = self.stage_stretches(&mut comparison).await;
        // Here a gap means that the source has compacted `revision`.
        while matches!(staged, Err(Failure::Gap(_))) {
            let staging = self.wait_for(|staging| staging.revision > revision).await?;
            revision = staging.revision;
            log::debug!("the source has compacted: the copy continues at revision {revision}");
            let (standby, patience) = (self.session.standby, self.session.patience());
            let revisions = Revisions { local: self.position, source: revision };
            let last_key = staging.progress.last_key.as_ref();
            staged = match Comparison::begin(standby, self.connection, revisions, last_key, patience).await {
                Ok(mut comparison) => self.stage_stretches(&mut comparison).await,
                Err(failure) => Err(failure),
            };
        }
        staged
    }

    /// Reads the next stretch while the last one is replicated.
    async fn stage_stretches(&self, comparison: &mut Comparison<'a>) -> Result<(), Failure> {
        let mut next = comparison.next().await?;
        while let Some(stretch) = next {
            let (staged, read) = join(self.stage(stretch), comparison.next()).await;
            next = staged.and(read)?;
        }
        Ok(())
    }

    async fn stage(&self, Stretch { changes, last_key, source_keys, .. }: Stretch) -> Result<(), Failure> {
        if let Some(old) =
            changes.iter().find(|change| change.put.is_some() && Some(change.revision) <= self.followed)
        {
            let key = quoted(old.key.as_bytes());
            return Err(Failure::restored(&format!(
                "its key {key} of revision {} differs from the copy",
                old.revision
            )));
        }
        leases::add_new(self.session, self.connection, &changes).await?;
        let progress = CopyProgress { last_key, keys: self.staging()?.progress.keys + source_keys };
        self.propose(|sequence| FollowStep::Stage { sequence, changes, progress }).await?;
        self.session.note_progress().await
    }

    async fn amend(&self) -> Result<Infallible, Failure> {
        let Staging { revision: mut until, kind, .. } = self.staging()?;
        // A VaultDB may lack the events of the revision, if it has taken a copy itself.
        let may_lack_events = self.connection.first_head.is_vaultdb && kind.last_event().is_none();
        let start = if may_lack_events { Start::AfterPosition } else { Start::AtPosition };
        let known = Known::Staged { expected: kind.last_event(), seen: None };
        let mut receiver = Receiver::open(self.session, self.connection, until, start, known);
        loop {
            let changes;
            (until, changes) = match receiver.next_entry().await? {
                Entry::Whole { until, changes } => (until, changes),
                Entry::Part { revision, changes, is_last } => {
                    (if is_last { revision } else { until }, changes)
                }
            };
            let proposing = async {
                leases::add_new(self.session, self.connection, &changes).await?;
                self.propose(|sequence| FollowStep::Amend { sequence, until, changes }).await
            };
            receiver.receive_during(proposing).await?;
        }
    }

    /// Waits until the amendments have caught up and end with a whole revision. No more are staged while the result is held.
    async fn wait_until_whole(&self) -> Result<MutexGuard<'_, u64>, Failure> {
        let wanted = self.connection.first_head.revision;
        let is_whole = |staging: &Staging| staging.revision >= staging.needed_revision().max(wanted);
        loop {
            self.wait_for(is_whole).await?;
            let sequence = self.sequence.lock().await;
            if is_whole(&self.staging()?) {
                return Ok(sequence);
            }
        }
    }

    /// Needs no time limit: [`Stager::amend`] fails if the watch stalls.
    async fn wait_for(&self, condition: impl Fn(&Staging) -> bool) -> Result<Staging, Failure> {
        let mut applied = self.session.standby.replica.subscribe_applied();
        loop {
            let staging = self.staging()?;
            if condition(&staging) {
                return Ok(staging);
            }
            applied.changed().await.map_err(|_| ReadError::Unavailable)?;
        }
    }

    async fn propose(&self, step: impl FnOnce(u64) -> FollowStep) -> Result<(), Failure> {
        let mut sequence = self.sequence.lock().await;
        self.session.propose(step(*sequence)).await?;
        *sequence += 1;
        Ok(())
    }

    fn staging(&self) -> Result<Staging, Failure> {
        let state = self.session.standby.replica.store().follow();
        state.staging().cloned().ok_or(Failure::NotApplied(FollowOutcome::Stale))
    }
}
