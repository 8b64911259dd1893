//! Compares what a leader says with what this node has. Raft assumes that no node forgets, and openraft does not check it.
//!
//! Invariant: nothing of a leader that lacks an entry which this node has applied reaches openraft.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use vaultdb_kv::failpoint;
use vaultdb_storage::log::LogStore;
use vaultdb_storage::{CommitStatus, DamageKind, LogId, StateMachine, Vote};

use crate::log_entry::LogPayload;
use crate::transport::message::Append;

pub struct HistoryCheck {
    log: Arc<dyn LogStore<LogPayload>>,
    store: Arc<StateMachine>,
    /// Up to this index, a leader is known to have the same entries as this node.
    shared: AtomicU64,
}

/// The reason of a [`DamageKind::Fork`].
pub fn fork_at(index: u64) -> String {
    format!("the cluster has lost writes that this node has: they have committed different entries at log index {index} or before")
}

impl HistoryCheck {
    pub fn new(log: Arc<dyn LogStore<LogPayload>>, store: Arc<StateMachine>) -> Self {
        Self { log, store, shared: AtomicU64::new(0) }
    }

    /// After an error, the node stops.
    pub fn check_append(&self, append: &Append) -> Result<(), String> {
        self.check_entries(append.vote, append.leader_commit)?;
        self.check_entries(
            append.vote,
            append.prev.into_iter().chain(append.entries.iter().map(|(id, _)| *id)),
        )
    }

    /// The entries are in the leader's log, in this order. After an error, the node stops.
    pub fn check_entries(
        &self,
        leader: Vote,
        entries: impl IntoIterator<Item = LogId>,
    ) -> Result<(), String> {
        if let Some(fork) = self.store.damage().filter(|damage| damage.kind == DamageKind::Fork) {
            return Err(fork.reason);
        }
        let statuses = entries.into_iter().map(|id| (id, self.store.commit_status(id)));
        let mut decided = statuses.take_while(|(_, status)| *status != CommitStatus::Pending);
        let Some((other, _)) = decided.find(|(_, status)| *status == CommitStatus::Lost) else {
            return Ok(());
        };
        // A deposed leader may have entries that were replaced. openraft tells it of the later term.
        if self.log.vote().is_some_and(|own| own.term > leader.term) {
            return Ok(());
        }
        self.store.report_damage(DamageKind::Fork, fork_at(other.index));
        Err(fork_at(other.index))
    }

    /// The leader's append after this entry has succeeded.
    pub fn note_shared(&self, entry: LogId) {
        self.shared.fetch_max(entry.index, Ordering::Relaxed);
    }

    pub fn is_shared(&self, index: u64) -> bool {
        index <= self.shared.load(Ordering::Relaxed)
    }

    /// A heartbeat names the last entry that this node has acknowledged to the leader. It lacks that one, so it may lack a vote, too.
    pub fn note_forgotten(&self, entry: LogId) {
        if !failpoint::is_on("forgetting-unnoticed") {
            let reason = format!(
                "this node has lost log entry {}, which it had acknowledged: its disk was set back",
                entry.index
            );
            self.store.report_damage(DamageKind::Member, reason);
        }
    }
}
