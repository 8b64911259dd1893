//! The following cluster, as the tasks of the actor use it: its store, its log and its limits.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use vaultdb_kv::follow::{FollowOutcome, FollowStep, Source};
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::{ApplyResult, Command, Key, ReadError, Revision, Versioned, WriteError};
use vaultdb_storage::{History, ReadFailure};

use super::arrivals::Arrivals;
use super::connection::Connection;
use super::failure::{quoted, Failure};
use crate::node_state::NodeState;
use crate::replica::{Ack, Replica};
use crate::replication_dispatcher::write::PendingWrite;
use crate::replication_dispatcher::write_batcher::WriteBatcher;
use crate::source::interface::{Connector, SourceHead};
use crate::store::blocking::scan_history;

/// For one log entry, or one read of the store.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Heartbeats wait while an entry is sent and applied, so entries are smaller than commands may be.
pub(super) const ENTRY_BYTES_MAX: usize = 1 << 20;
pub(super) const ENTRY_CHANGES_MAX: usize = 2_000;

pub(super) struct Standby {
    pub state: Arc<NodeState>,
    pub replica: Arc<dyn Replica>,
    pub connector: Arc<dyn Connector>,
    pub writes: Rc<WriteBatcher>,
    pub arrivals: RefCell<Arrivals>,
}

impl Standby {
    /// Counts `turn` up, so that a member that has failed is not tried first again.
    pub async fn dial(&self, source: &Source, turn: &Cell<usize>) -> Result<Connection, Failure> {
        Connection::dial(&*self.connector, source, turn.replace(turn.get() + 1)).await
    }

    pub async fn propose(&self, epoch: u64, step: FollowStep) -> Result<(), Failure> {
        let write =
            PendingWrite::new(Command::follow(epoch, step), Ack::Majority, Instant::now() + STEP_TIMEOUT);
        match self.writes.write(write).await?.applied.result {
            ApplyResult::Follow(FollowOutcome::Done) => Ok(()),
            ApplyResult::Follow(diverged @ FollowOutcome::Diverged { .. }) => {
                Err(Failure::Gap(diverged.to_string()))
            }
            ApplyResult::Follow(outcome) => Err(Failure::NotApplied(outcome)),
            other => Err(WriteError::unknown(format!("unexpected result of following: {other:?}")).into()),
        }
    }

    /// Waits until this node has a revision of the source. Fails while a problem keeps the leader from going on.
    pub async fn catch_up(&self, revision: Revision) -> Result<(), Failure> {
        let mut applied = self.replica.subscribe_applied();
        while self.replica.store().revision() < revision {
            if let Some(problem) = self.state.follow_status().problem {
                return Err(Failure::Behind(format!("this cluster cannot catch up: {problem}")));
            }
            applied.changed().await.map_err(|_| ReadError::Unavailable)?;
        }
        Ok(())
    }

    /// Runs `read` on the blocking pool.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, Failure> {
        let deadline = (Instant::now() + STEP_TIMEOUT).into();
        Ok(scan_history(&self.replica, &self.state.history_reads, deadline, read).await?)
    }

    /// Checks a key of the source against this node's limits.
    pub fn admit(&self, key: Bytes, record: Option<Versioned>) -> Result<(Key, Option<Versioned>), Failure> {
        let oversized = |problem: String| Failure::Oversized {
            key: key.clone(),
            reason: format!("the key {} of the source {problem}", quoted(&key)),
        };
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(oversized(format!(
                "has {} bytes, the limit is {KEY_BYTES_MAX}: delete it there",
                key.len()
            )));
        }
        let limit = self.state.options.limits.value_bytes_max;
        if let Some(bytes) = record.as_ref().map(|record| record.value.len()).filter(|bytes| *bytes > limit) {
            return Err(oversized(format!(
                "has a value of {bytes} bytes, the limit is {limit}: delete or shorten it there, or raise the \
                 setting value_bytes_max"
            )));
        }
        Ok((Key::new(key).expect("its length is checked"), record))
    }

    /// The reason if following this source would close a loop.
    pub fn find_loop(&self, head: &SourceHead) -> Option<String> {
        let own = cluster_number(&self.replica.status().cluster_id);
        if head.cluster_id == own {
            return Some("the source is this cluster: a cluster cannot follow itself".into());
        }
        let reason = "the source follows this cluster, directly or through others: promote it first";
        head.upstream.contains(&own).then(|| reason.into())
    }
}

/// A cluster's id in etcd's API: the first 64 bits of its UUID, so that people recognise it.
pub fn cluster_number(id: &str) -> u64 {
    id.chars()
        .filter_map(|digit| digit.to_digit(16))
        .take(16)
        .fold(0, |number, digit| number << 4 | u64::from(digit))
}
