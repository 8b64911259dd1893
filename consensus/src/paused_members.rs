//! Sends a snapshot to a paused member as soon as that would end its pause (ADR 38).
//!
//! Such a member cannot store the entries that delete its data. openraft sends a snapshot only in place of entries that are purged, and
//! a quiet cluster purges none.

use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use vaultdb_kv::disk::snapshot_cost;
use vaultdb_kv::{unix_ms, version, Command, NodeId};

use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::raft::type_config::{index_of, TypeConfig};
use crate::snapshot::transfers::Transfers;
use crate::tasks::spawn_blocking;
use crate::transport::message::{Request, Response};
use crate::write::propose::Proposer;

const ASK_INTERVAL: Duration = Duration::from_secs(5);
const RESPONSE_MS_MAX: u64 = 2_000;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// Asks the members that lag whenever this node leads. It runs for as long as consensus does.
pub async fn help_paused_members(context: Arc<Context>, proposer: Arc<Proposer>, transfers: Arc<Transfers>) {
    loop {
        context.tick(ASK_INTERVAL).await;
        let may_ask = context.is_leader() && context.store.cluster_version() >= version::SNAPSHOT_QUESTIONS;
        if !may_ask || !transfers.active().is_empty() {
            continue;
        }
        let bytes = context.store.stats().disk_bytes;
        for id in lagging(&context) {
            if matches!(
                context.call_peer(id, Request::WantsSnapshot { bytes }, RESPONSE_MS_MAX).await,
                Some(Response::Done)
            ) {
                replace_log(&context, &proposer).await;
                break;
            }
        }
    }
}

fn lagging(context: &Context) -> Vec<NodeId> {
    let metrics = context.raft.metrics().borrow_watched().clone();
    let members = metrics.replication.into_iter().flatten();
    let behind =
        members.filter(|(id, matched)| *matched < metrics.last_applied && context.peers.is_reachable(*id));
    behind.map(|(id, _)| id).collect()
}

/// Takes a snapshot of the current state, and purges all entries that it contains. After a failure, the member is asked again.
async fn replace_log(context: &Context, proposer: &Proposer) {
    // A member gives up its state only for a snapshot beyond its log. It may have queued all entries, but it refuses this one.
    let entry = SharedCommand::new(Arc::new(Command::NoteTime { unix_ms: unix_ms() }));
    proposer.propose(std::iter::once(entry), Instant::now() + PROPOSE_TIMEOUT).await;
    let applied = *context.applied.borrow();
    // The files of an earlier snapshot may still have the deleted data.
    context.store.release_snapshot();
    let _ = context.raft.trigger().snapshot().await;
    let has_snapshot = |metrics: &openraft::RaftMetrics<TypeConfig>| index_of(&metrics.snapshot) >= applied;
    if context.raft.wait(Some(SNAPSHOT_WAIT_MAX)).metrics(has_snapshot, "a snapshot").await.is_ok() {
        let _ = context.raft.trigger().purge_log(applied).await;
    }
}

/// Responds to [`Request::WantsSnapshot`].
pub async fn respond(context: &Context, bytes: u64) -> Response {
    let plan = context.disk_budget.plan();
    if context.disk_budget.pause().is_some() {
        let store = context.store.clone();
        let state_bytes =
            spawn_blocking(move || store.vacatable_bytes()).await.ok().and_then(Result::ok).unwrap_or(0);
        if snapshot_cost(bytes).saturating_add(plan.resume_at_bytes) <= plan.free_bytes + state_bytes {
            return Response::Done;
        }
    }
    Response::Refused("a snapshot would not help".into())
}
