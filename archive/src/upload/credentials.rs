//! Uploads each state of the tokens, users and roles of a cluster, and deletes those that have expired (ADR 39).
//!
//! Invariant: a state gets the next number only if it is known to follow the newest one in the archive.

use std::time::{Duration, Instant};

use futures::stream::{iter, StreamExt};
use tokio::task::spawn_blocking;
use vaultdb_kv::backup::{credential_frames, Protection};
use vaultdb_kv::credentials::{digest, CredentialsAt};
use vaultdb_kv::{version, BackupEncoder, BackupFormat, BackupHeader, ClusterSecret, Consistency};

use super::target::{Setback, Target, READ_TIMEOUT};
use crate::credential_states::{list_states, State};
use crate::error::ArchiveError;
use crate::line::cluster_of;
use crate::object::{Kind, Object};

/// What may be uploaded in one interval of the changes. Beyond it, states are skipped, but never the current one.
const INTERVAL_BYTES_MAX: u32 = 4 << 20;
/// A smaller object counts as this large, which limits the number of requests.
const OBJECT_BYTES_MIN: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct Credentials {
    /// The newest state in the archive, once that was listed.
    listed: Option<Option<State>>,
    /// The log index of the newest local state that is known to be in the archive.
    archived: Option<u64>,
    /// Whether to upload the current state even if the archive has it.
    renews: bool,
    paused_until: Option<Instant>,
}

impl Credentials {
    /// The next update lists the archive.
    pub fn forget(&mut self) {
        self.listed = None;
    }

    /// After each full backup, so that no object outlives the retention, with the keys that it is encrypted for.
    pub fn renew(&mut self) {
        self.renews = true;
    }

    /// The log index of the current state.
    pub fn current_if_archived(&self, target: &Target) -> Option<u64> {
        let (recent, _) = target.worker.saved_credentials()?;
        self.archived.filter(|archived| *archived == recent.current().log_index)
    }

    pub fn is_due(&self, target: &Target) -> bool {
        let is_behind = |log_index| self.renews || self.listed.is_none() || self.archived != Some(log_index);
        self.paused_until.is_none_or(|until| Instant::now() >= until)
            && target
                .worker
                .saved_credentials()
                .is_some_and(|(recent, _)| is_behind(recent.current().log_index))
    }

    /// Finds out what the archive has, and if this node `leads`, adds the rest.
    pub async fn update(&mut self, target: &Target, leads: bool) -> Result<(), Setback> {
        if !self.is_due(target) {
            return Ok(());
        }
        // It stays unknown after a failure.
        let mut last = match self.listed.take().filter(|_| leads) {
            Some(last) => last,
            None => list_states(&target.archive, &target.cluster_id).await?.pop(),
        };
        let read = || target.worker.saved_credentials().ok_or(Setback::NotReady);
        if leads && last.map(|last| last.log_index) > Some(read()?.0.current().log_index) {
            // A deposed leader must not put an older state after its successor's.
            let deadline = Instant::now() + READ_TIMEOUT;
            target.worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await?;
        }
        let (recent, secret) = read()?;
        let states = Vec::from_iter(recent.states().iter().cloned());
        let (current, known) = (states.len() - 1, position_of(last, &states, secret.as_ref()).await?);
        self.archived = known.map(|known| states[known].log_index);
        let renews = std::mem::take(&mut self.renews);
        let first = known.map_or(current, |known| known + usize::from(!renews || known < current));
        // Whether the next upload leaves a state out.
        let (mut skips, mut bytes) = (known.is_none() && last.is_some(), 0);
        for (index, state) in states.iter().enumerate().skip(first).filter(|_| leads) {
            if bytes >= u64::from(INTERVAL_BYTES_MAX) && index < current {
                skips = true;
                continue;
            }
            let number = last.map_or(0, |last| last.number).saturating_add(1 + u32::from(skips));
            let object = upload(target, state, number, secret.as_ref()).await?;
            bytes += object.bytes.max(OBJECT_BYTES_MIN);
            (last, skips, self.archived) = (State::of(object), false, Some(state.log_index));
        }
        self.paused_until = Some(Instant::now() + pause_after(bytes, target.options.changes_interval));
        self.listed = Some(last);
        Ok(())
    }
}

fn pause_after(bytes: u64, interval: Duration) -> Duration {
    interval / INTERVAL_BYTES_MAX * INTERVAL_BYTES_MAX.min(bytes.try_into().unwrap_or(u32::MAX))
}

/// Which of the local states the archive ends with. Nodes apply the log in different batches, so their indexes may differ.
async fn position_of(
    last: Option<State>,
    states: &[CredentialsAt],
    secret: Option<&ClusterSecret>,
) -> Result<Option<usize>, Setback> {
    let Some(last) = last else { return Ok(None) };
    let near = states.iter().rposition(|state| state.log_index <= last.log_index).unwrap_or(0);
    for (index, state) in states.iter().enumerate().skip(near).take(2) {
        if digest_of(state, secret).await? == last.digest {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Without a secret, the switch of `auth enable` is a part of the state.
async fn digest_of(state: &CredentialsAt, secret: Option<&ClusterSecret>) -> Result<u64, Setback> {
    let tokens = state.tokens.clone();
    let switch = u64::from(secret.is_none() && tokens.users().is_auth_enabled());
    spawn_blocking(move || digest(&tokens) ^ switch).await.map_err(|_| Setback::NotReady)
}

/// As a backup without keys.
async fn upload(
    target: &Target,
    state: &CredentialsAt,
    number: u32,
    secret: Option<&ClusterSecret>,
) -> Result<Object, Setback> {
    let CredentialsAt { revision, time_ms, log_index, .. } = *state;
    let kind = Kind::Credentials { number, log_index, digest: digest_of(state, secret).await? };
    let node = target.worker.status().await.node;
    let header = BackupHeader {
        cluster_id: cluster_of(&target.cluster_id).to_owned(),
        node: node.name,
        version: node.version.to_owned(),
        revision,
        term: 0,
        log_index,
        cluster_version: version::SAVED_CREDENTIALS.max(state.tokens.version_needed()),
        created_ms: time_ms,
        mark: None,
        omitted: Some(BackupHeader::ONLY_CREDENTIALS.into()),
        quotas: Default::default(),
    };
    let mut writer = target.writer(Object { revision, time_ms, kind, is_encrypted: false, bytes: 0 });
    let (mut encoder, beginning) = BackupEncoder::begin(&header, BackupFormat::V3);
    writer.write([beginning.into()]).await?;
    for frame in credential_frames(&state.tokens, secret, Protection::Open) {
        writer.write([encoder.credentials(&frame).into()]).await?;
        // The supervisor's probes share this thread.
        tokio::task::yield_now().await;
    }
    writer.write([encoder.end().into()]).await?;
    Ok(writer.finish().await?)
}

/// Deletes the states before the one that was current at the `oldest` full backup.
pub(super) async fn delete_before(target: &Target, oldest: &Object) -> Result<(), ArchiveError> {
    let Target { archive, cluster_id, .. } = target;
    let states = list_states(archive, cluster_id).await?;
    let expired = states.iter().rposition(|state| state.is_named_before(oldest)).unwrap_or(0);
    archive.delete(cluster_id, iter(states).take(expired).map(|state| Ok(state.object))).await.map(drop)
}
