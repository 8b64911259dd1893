//! Copies the keys of the source at one revision: stages their differences to the local keys, then commits them at once.

use futures::future::join;
use vaultdb_kv::follow::{CopyProgress, FollowState, FollowStep, Staging, StagingKind};
use vaultdb_kv::Revision;

use super::comparison::{Comparison, Revisions, Stretch};
use super::connection::Connection;
use super::failure::{quoted, Failure};
use super::leases;
use super::session::Session;

pub(super) struct Copy<'a> {
    comparison: Comparison<'a>,
    stager: Stager<'a>,
}

struct Stager<'a> {
    session: &'a Session<'a>,
    connection: &'a Connection,
    sequence: u64,
    /// The keys of the source that were passed.
    keys: u64,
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
        Ok(Self {
            comparison,
            stager: Stager { session, connection, sequence, keys: progress.keys, followed },
        })
    }

    /// Reads the next stretch while the last one is replicated.
    pub async fn finish(self) -> Result<(), Failure> {
        let Self { mut comparison, mut stager } = self;
        let mut next = comparison.next().await?;
        while let Some(stretch) = next {
            let (staged, read) = join(stager.stage(stretch), comparison.next()).await;
            next = staged.and(read)?;
        }
        stager.session.commit(stager.sequence).await?;
        stager.session.note_progress().await
    }
}

impl Stager<'_> {
    async fn stage(
        &mut self,
        Stretch { changes, last_key, source_keys, .. }: Stretch,
    ) -> Result<(), Failure> {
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
        self.keys += source_keys;
        let progress = CopyProgress { last_key, keys: self.keys };
        self.session.propose(FollowStep::Stage { sequence: self.sequence, changes, progress }).await?;
        self.sequence += 1;
        self.session.note_progress().await
    }
}
