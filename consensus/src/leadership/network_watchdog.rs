//! A leader resigns if its network carries heartbeats but no writes: its large packets are lost, or its followers cannot call it.
//!
//! Invariant: it resigns only after tests have failed twice, and only for a voter that passes them without the leader. So a network
//! or disks that are slow everywhere cause no election, and neither does silence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;
use vaultdb_kv::{failpoint, NodeId};

use super::probes::{answers_large_probe, answers_ping, majority_passes};
use super::transfer::{hand_over, recent_hand_over, successors};
use crate::context::Context;
use crate::raft::type_config::index_of;
use crate::transport::message::{Request, Response};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The leader tests its network after this many checks in a row at which the same entry was not committed.
const STALLED_CHECKS_MAX: u32 = 4;
/// It waits for this many once a test has found no fault. The link may be full, and then each test pushes heartbeats off it.
const PATIENT_CHECKS_MAX: u32 = 16;
/// A voter gets this many election timeouts for its own tests, and as many for its election.
const SUCCESSOR_TIMEOUTS_MAX: u32 = 5;

/// Runs for as long as consensus does.
pub async fn watch_commits(context: Arc<Context>) {
    let (mut awaited, mut checks, mut checks_max) = (None, 0, STALLED_CHECKS_MAX);
    loop {
        context.tick(CHECK_INTERVAL).await;
        let before = std::mem::replace(&mut awaited, awaited_entry(&context));
        checks = if awaited.is_some() && awaited == before { checks + 1 } else { 0 };
        if checks < checks_max || failpoint::is_on("stalled-leader-stays") {
            continue;
        }
        checks = 0;
        let passes_large = || majority_passes(&context, |id| answers_large_probe(&context, id));
        let has_passed = passes_large().await || passes_large().await;
        checks_max = if has_passed { PATIENT_CHECKS_MAX } else { STALLED_CHECKS_MAX };
        // If not even pings arrive, the others elect a leader by themselves.
        let is_impaired = !has_passed && majority_passes(&context, |id| answers_ping(&context, id)).await;
        if (is_impaired || failpoint::is_on("resignation-untested")) && awaited_entry(&context) == awaited {
            resign(&context, "its large messages do not reach a majority").await;
        }
    }
}

/// The term of this leader, and the first of its entries that is not committed.
fn awaited_entry(context: &Context) -> Option<(u64, u64)> {
    let term = watched_term(context)?;
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let next = index_of(&metrics.local_committed) + 1;
    (metrics.last_log_index >= Some(next)).then_some((term, next))
}

/// The term in which this node leads, unless it is handing over or its peers do not know the tests.
fn watched_term(context: &Context) -> Option<u64> {
    let leadership = context.leadership();
    let is_watched = leadership.is_local && recent_hand_over(context) != Some(leadership.term);
    is_watched.then_some(leadership.term)
}

/// Runs for as long as consensus does. Sends nothing to followers that call anyway.
pub async fn watch_calls(context: Arc<Context>) {
    loop {
        let followers: Vec<NodeId> =
            context.membership().voter_ids().filter(|id| *id != context.me.id).collect();
        let calls = followers.into_iter().map(|id| (id, context.peers.traffic(id).calls())).collect();
        context.tick(CHECK_INTERVAL).await;
        if watched_term(&context).is_some()
            && most_cannot_call(&context, &calls).await
            && most_cannot_call(&context, &calls).await
            && !failpoint::is_on("uncallable-leader-stays")
        {
            resign(&context, "most of its followers cannot call it").await;
        }
    }
}

/// `calls` has the number of requests that each follower had sent a moment ago.
async fn most_cannot_call(context: &Context, calls: &BTreeMap<NodeId, u64>) -> bool {
    let cannot_call = async |id: NodeId| {
        let is_silent = || context.peers.traffic(id).calls() == calls[&id];
        if !is_silent() || !context.peers.is_reachable(id) {
            return false;
        }
        let answer =
            context.call_peer(id, Request::CallBack, 2 * context.timing.election_timeout_ms_max).await;
        matches!(answer, Some(Response::Refused(_))) && is_silent()
    };
    let failed = join_all(calls.keys().copied().map(cannot_call)).await;
    failed.iter().filter(|has_failed| **has_failed).count() > calls.len() / 2
}

async fn resign(context: &Context, reason: &'static str) {
    let Some(term) = watched_term(context) else { return };
    let limit = context.timing.election_timeout_max() * SUCCESSOR_TIMEOUTS_MAX;
    for voter in successors(context) {
        let answer = context.call_peer(voter, Request::CanReplace, limit.as_millis() as u64).await;
        if answer == Some(Response::Done) && watched_term(context) == Some(term) {
            log::warn!("this node gives up leadership, because {reason}");
            context.abstention.begin(reason, Instant::now());
            // A successor that lacks the last entries declines. The heartbeats then stop, and the others elect without this node.
            drop(hand_over(context, voter, (Instant::now() + limit).into()).await);
            return;
        }
    }
}

/// Answers [`Request::CallBack`].
pub async fn call_back(context: &Context, leader: NodeId) -> Result<(), &'static str> {
    if context.leadership().leader.as_ref().is_none_or(|known| known.id != leader) {
        return Ok(());
    }
    let answer = context.call_peer(leader, Request::Ping, context.timing.election_timeout_ms_max).await;
    let still_leads = context.leadership().leader.as_ref().is_some_and(|known| known.id == leader);
    context.abstention.note_call_of_leader(answer.is_none() && still_leads, Instant::now());
    answer.map(drop).ok_or("it cannot call the leader")
}

/// Answers [`Request::CanReplace`].
pub async fn can_replace(context: &Context, leader: NodeId) -> Result<(), &'static str> {
    if context.abstention.reason(Instant::now()).is_some() {
        return Err("it has just given up leadership");
    }
    let passes = |id| async move { id != leader && answers_large_probe(context, id).await };
    majority_passes(context, passes).await.then_some(()).ok_or("it does not reach a majority")
}
