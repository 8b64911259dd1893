//! What all steps of the uploader share: the node, the archive, the settings, and how a step fails.

use std::time::{Duration, Instant};

use vaultdb_actors::{read_history, History, ReadFailure, WorkerHandle};
use vaultdb_kv::{Consistency, ReadError, Refusal};

use crate::encryption::Recipients;
use crate::error::ArchiveError;
use crate::object::Object;
use crate::store::{Archive, ObjectWriter};

/// For one read of the local store.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A follower learns of an upload up to two intervals after a write, and a change of leader takes its time, too.
const INTERVALS_BEHIND_MAX: u32 = 6;
const AGE_MAX_MIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub struct UploadOptions {
    pub recipients: Recipients,
    /// Whether an operator has allowed plain text in an archive that is encrypted.
    pub may_end_encryption: bool,
    /// Longest time between two segments, if anything changes.
    pub changes_interval: Duration,
    /// Longest time between two full backups.
    pub full_interval: Duration,
    pub retention: Duration,
}

impl UploadOptions {
    /// An archive that is further behind is not healthy.
    pub fn age_max(changes_interval: Duration) -> Duration {
        AGE_MAX_MIN.max(changes_interval * INTERVALS_BEHIND_MAX)
    }
}

/// Why a step did not succeed. It is repeated in any case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Setback {
    /// The node is starting, busy, without a leader, or still copying its source. The age shows it if that lasts.
    NotReady,
    /// For the operator.
    Problem(String),
    /// A problem after which nothing that the node knows of the archive holds.
    Vanished(String),
}

impl From<ArchiveError> for Setback {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Vanished { .. } => Self::Vanished(error.to_string()),
            _ => Self::Problem(error.to_string()),
        }
    }
}

impl From<ReadError> for Setback {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader
            | ReadError::Behind { .. }
            | ReadError::Overloaded
            | ReadError::Unavailable
            | ReadError::Refused(Refusal::NotCopied | Refusal::NoHistory) => Self::NotReady,
            error => Self::Problem(format!("cannot read the store: {error}")),
        }
    }
}

#[derive(Clone)]
pub(super) struct Target {
    pub worker: WorkerHandle,
    pub archive: Archive,
    pub cluster_id: String,
    pub options: UploadOptions,
}

impl Target {
    /// Of the local store. What that has applied is committed, whether or not this node still leads.
    pub async fn history<T: Send + 'static>(
        &self,
        read: impl Fn(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadError> {
        // A read from memory does not yield, and the supervisor's probes share this thread.
        tokio::task::yield_now().await;
        read_history(&self.worker, Consistency::Stale.into(), Instant::now() + READ_TIMEOUT, read).await
    }

    pub fn writer(&self, object: Object) -> ObjectWriter {
        ObjectWriter::begin(&self.archive, &self.cluster_id, object, &self.options.recipients)
    }
}
