//! Applies each revision of the source under the same number.

use std::convert::Infallible;

use vaultdb_kv::follow::{CopyProgress, FollowStep, KeyChange, StagingKind};
use vaultdb_kv::Revision;

use super::backlog::Entry;
use super::connection::Connection;
use super::failure::Failure;
use super::leases;
use super::overlap::Overlap;
pub(super) use super::receiver::Start;
use super::receiver::{Known, Receiver};
use super::session::Session;

pub(super) async fn apply(
    session: &Session<'_>,
    connection: &Connection,
    start: Start,
) -> Result<Infallible, Failure> {
    let position = session.standby.replica.store().revision();
    let mut receiver =
        Receiver::open(session, connection, position, start, Known::Applied(Overlap::default()));
    let mut proposer = Proposer { session, connection, position, staged: None };
    loop {
        let entry = receiver.next_entry().await?;
        receiver.receive_during(proposer.propose(entry)).await?;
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
                let (sequence, kind) =
                    (session.standby.replica.store().follow().sequence, StagingKind::Revision);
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
