//! Writes that are acknowledged once the leader has them on its own disk, before a majority does (`ack=leader`).
//!
//! openraft does not report when an entry is appended, so the last command of a batch carries a hook that the log storage calls.
//! Invariants: a write is never acknowledged before its fdatasync has returned, nor if it may be refused because the cluster
//! follows another one. At most [`UNSETTLED_KIB_MAX`] of acknowledged writes wait for their commit.

use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use openraft::errors::Fatal;
use openraft::raft::WriteOption;
use openraft::raft::WriteResult;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep_until;
use vaultdb_kv::follow::FollowState;
use vaultdb_kv::{ApplyResult, Refusal};
use vaultdb_storage::{LogId, StateMachine};

use super::propose::{submitted, Proposer};
use super::revision_time::RevisionTime;
use crate::api::ProposeError;
use crate::context::Context;
use crate::log_entry::{DurableHook, SharedCommand};
use crate::raft::type_config::{log_id, propose_error, TypeConfig};

/// Without this limit, acknowledged writes would pile up on a leader that has lost its majority until its lease ends, and
/// again on each of its successors.
const UNSETTLED_KIB_MAX: u32 = 32 * 1024;

pub struct EarlyAck {
    context: Arc<Context>,
    time: Arc<RevisionTime>,
    proposer: Arc<Proposer>,
    /// One permit per KiB of acknowledged writes that are not committed yet.
    unsettled: Arc<Semaphore>,
}

impl EarlyAck {
    pub fn new(context: Arc<Context>, time: Arc<RevisionTime>, proposer: Arc<Proposer>) -> Self {
        Self { context, time, proposer, unsettled: Arc::new(Semaphore::new(UNSETTLED_KIB_MAX as usize)) }
    }

    /// Appends on this node as the leader. Each answer comes once its command is durable in this log. The first command
    /// that exceeds [`UNSETTLED_KIB_MAX`] is refused, and all after it.
    pub async fn accept(
        &self,
        commands: impl ExactSizeIterator<Item = SharedCommand>,
        deadline: Instant,
    ) -> Vec<Result<LogId, ProposeError>> {
        let count = commands.len();
        let mut permits: Option<OwnedSemaphorePermit> = None;
        let mut accepted = Vec::with_capacity(count);
        for command in submitted(commands, Instant::now()) {
            let permit = self.unsettled.clone().try_acquire_many_owned(weight_kib(&command));
            match (permit, &mut permits) {
                (Ok(permit), Some(permits)) => permits.merge(permit),
                (Ok(permit), None) => permits = Some(permit),
                (Err(_), _) => break,
            }
            accepted.push(command);
        }
        let mut results = self.append(accepted, permits, deadline).await;
        results.resize(count, Err(ProposeError::Overloaded));
        results
    }

    /// Releases the permits once all commands are committed or discarded.
    async fn append(
        &self,
        mut batch: Vec<SharedCommand>,
        permits: Option<OwnedSemaphorePermit>,
        deadline: Instant,
    ) -> Vec<Result<LogId, ProposeError>> {
        let count = batch.len();
        if let Err(full) = self.proposer.backlog.wait_for_room(&batch, deadline).await {
            return vec![Err(full); count];
        }
        if let Err(error) = self.time.stamp(&mut batch, deadline).await {
            return vec![Err(error); count];
        }
        let Some(last) = batch.pop() else { return Vec::new() };
        let (hook, durable) = DurableHook::new();
        batch.push(last.with_durable_hook(hook));
        let (store, before) = (self.context.store.clone(), self.context.store.follow());
        // An error means that openraft never received the batch.
        let Ok(answers) = self.context.raft.client_write_many(batch, WriteOption::default()).await else {
            return vec![Err(ProposeError::Stopping); count];
        };
        let settled = self.context.runtime.spawn(async move {
            let results: Vec<_> = answers.take(count).map(|answer| result(answer, &store)).collect().await;
            drop(permits);
            results
        });
        let unknown = |reason: &str| Err(ProposeError::Unknown { reason: reason.to_owned() });
        let durable = async { durable.await.ok().filter(|last| self.takes_writes(last.term, &before)) };
        tokio::select! {
            biased;
            // The batch was appended as one, so the log ids are consecutive.
            Some(LogId { term, index }) = durable => {
                (0..count as u64).rev().map(|later| Ok(LogId { term, index: index - later })).collect()
            }
            // Committed by the others first, or not appended, or the fsync failed, or the outcome was open.
            settled = settled => {
                let mut results = settled.unwrap_or_default();
                results.resize(count, unknown("consensus stopped"));
                results
            }
            () = sleep_until(deadline.into()) => {
                vec![unknown("not in the leader's log before the deadline"); count]
            }
        }
    }

    /// Whether the cluster certainly follows no other one where a batch of this term was appended. `before` is older than the batch.
    fn takes_writes(&self, term: u64, before: &FollowState) -> bool {
        // In this order: a start that is no longer pending has been applied. The entries of earlier leaders may have one, too.
        !self.proposer.pending_starts.any()
            && self.context.store.applied().log_id.is_some_and(|applied| applied.term == term)
            && self.context.store.follow().epoch == before.epoch
            && before.following.is_none()
    }
}

fn result(
    answer: Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>,
    store: &StateMachine,
) -> Result<LogId, ProposeError> {
    const REFUSED: ApplyResult = ApplyResult::Refused(Refusal::Following);
    match answer {
        Ok(Ok(written)) if written.response.result == REFUSED => {
            let reason = store.follow().write_refusal().unwrap_or_else(|| Refusal::Following.to_string());
            Err(ProposeError::Following { reason })
        }
        Ok(Ok(written)) => Ok(log_id(&written.log_id)),
        Ok(Err(e)) => Err(propose_error(e)),
        Err(fatal) => Err(ProposeError::Unknown { reason: fatal.to_string() }),
    }
}

/// At most the whole limit, so that the largest write still fits alone.
fn weight_kib(command: &SharedCommand) -> u32 {
    let kib = command.inner.payload_bytes() / 1024 + 1;
    u32::try_from(kib).unwrap_or(UNSETTLED_KIB_MAX).min(UNSETTLED_KIB_MAX)
}
