//! The tests with which a leader checks a suspicion, and the responses of its voters. A recent contact proves little: it may have been
//! in one direction only, or with small messages.
//!
//! Invariant: the network counts as impaired only after a test has failed twice, and only if a voter passes it without the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;
use vaultdb_kv::{failpoint, majority, NodeId};

use super::decision::successors;
use super::fitness::{examine, is_log_hung, is_paused, Demand, Fault};
use super::transfer::{offer_to, voters_in_contact};
use crate::context::Context;
use crate::raft::type_config::index_of;
use crate::site::Rank;
use crate::transport::connection::answer_within;
use crate::transport::message::{Offer, Request, Response};
use crate::write::backlog::Backlog;

/// This fills a packet even in a network with jumbo frames.
static PADDING: [u8; 16 << 10] = [0; 16 << 10];
/// A large probe gets this time, and [`ROUND_TRIPS_MAX`] times that of a ping. So a link that is only slow or busy passes.
const LARGE_PROBE_MIN: Duration = Duration::from_secs(1);
const ROUND_TRIPS_MAX: u32 = 10;
/// A voter gets this many election timeouts for a response that needs a round trip of its own.
const RELAY_TIMEOUTS_MAX: u64 = 2;
/// A voter gets this many election timeouts to test its own log and large messages.
const REPLACE_TIMEOUTS_MAX: u64 = 12;
/// A stall that all disks share ends on each of them within this time.
const STALL_SPREAD_MAX: Duration = Duration::from_secs(1);

/// What a probe has found. There is a `replacement` if the leader cannot serve, and that voter can.
pub(super) enum Outcome {
    LargeMessages { have_passed: bool, replacement: Option<NodeId> },
    Calls { replacement: Option<NodeId> },
    Storage { fault: Fault, replacement: Option<NodeId> },
    Offer { asked: Duration, responses: Vec<(NodeId, Option<Response>)> },
}

/// Offers leadership to the voters whose rank is `above` a given one, or to all. `asked` is passed on to the outcome.
pub(super) async fn offer_leadership(
    context: &Context,
    above: Option<Rank>,
    committed: u64,
    asked: Duration,
) -> Outcome {
    let offer = Offer { rank: above.unwrap_or(Offer::ANY_RANK), committed };
    let (mut voters, _) = voters_in_contact(context);
    voters.retain(|voter| above.is_none_or(|rank| voter.rank > rank));
    let ask = |id| async move { (id, offer_to(context, id, offer).await) };
    Outcome::Offer { asked, responses: join_all(voters.iter().map(|voter| ask(voter.id))).await }
}

pub(super) async fn test_large_messages(context: &Context) -> Outcome {
    let committed = || context.raft.metrics().borrow_watched().local_committed;
    let stalled_at = committed();
    let pass = || majority_passes(context, |id| passes_large_probe(context, id));
    let have_passed = pass().await || pass().await;
    // If not even pings arrive, the others elect a leader by themselves.
    let are_lost = !have_passed && majority_passes(context, |id| passes_ping(context, id)).await;
    let is_impaired = (are_lost || failpoint::is_on("resignation-untested")) && committed() == stalled_at;
    let replacement = if is_impaired { find_replacement(context).await } else { None };
    Outcome::LargeMessages { have_passed, replacement }
}

pub(super) async fn test_storage(context: &Context) -> Outcome {
    let replacement = find_replacement(context).await;
    tokio::time::sleep(STALL_SPREAD_MAX).await;
    match is_paused(context) {
        true => Outcome::Storage { fault: Fault::DiskPaused, replacement },
        false => Outcome::Storage {
            fault: Fault::LogStalled,
            replacement: replacement.filter(|_| is_log_hung(context)),
        },
    }
}

/// Tests whether the followers can call this leader. It sends nothing to followers that call anyway.
pub(super) async fn test_calls(context: &Context, calls: BTreeMap<NodeId, u64>) -> Outcome {
    let is_impaired = most_cannot_call(context, &calls).await
        && most_cannot_call(context, &calls).await
        && !failpoint::is_on("uncallable-leader-stays");
    Outcome::Calls { replacement: if is_impaired { find_replacement(context).await } else { None } }
}

/// `calls` has the number of requests that each follower had sent a moment ago.
async fn most_cannot_call(context: &Context, calls: &BTreeMap<NodeId, u64>) -> bool {
    let limit_ms = context.timing.election_timeout_ms_max * RELAY_TIMEOUTS_MAX;
    let cannot_call = async |id: NodeId| {
        let is_silent = || context.peers.calls(id) == calls[&id];
        if !is_silent() || !context.peers.is_reachable(id) {
            return false;
        }
        let response = context.call_peer(id, Request::CallBack, limit_ms).await;
        matches!(response, Some(Response::Refused(_))) && is_silent()
    };
    let failed = join_all(calls.keys().copied().map(cannot_call)).await;
    failed.iter().filter(|has_failed| **has_failed).count() >= majority(calls.len())
}

/// Returns the best successor whose storage works, and whose large messages reach a majority without this node.
async fn find_replacement(context: &Context) -> Option<NodeId> {
    let limit_ms = context.timing.election_timeout_ms_max * REPLACE_TIMEOUTS_MAX;
    let (voters, committed) = voters_in_contact(context);
    for voter in successors(&voters, committed) {
        if context.call_peer(voter.id, Request::CanReplace, limit_ms).await == Some(Response::Done) {
            return Some(voter.id);
        }
    }
    None
}

/// Responds to [`Request::CallBack`]. Only the leader gets a refusal, because a deposed one would resign for it.
pub async fn call_back(context: &Context, caller: NodeId) -> Response {
    let leads = || context.leadership().leader.as_ref().is_some_and(|leader| leader.id == caller);
    let is_from_leader = leads();
    let response = context.call_peer(caller, Request::Ping, context.timing.election_timeout_ms_max).await;
    if is_from_leader {
        context.network_fault.note_call_of_leader(response.is_none() && leads(), Instant::now());
    }
    match response {
        Some(_) => Response::Done,
        None if is_from_leader => Response::Refused("it cannot call the leader".into()),
        None => Response::CALLER_UNREACHABLE,
    }
}

/// Responds to [`Request::CanReplace`].
pub async fn can_replace(context: &Context, backlog: &Backlog, leader: NodeId) -> Result<(), &'static str> {
    let committed = index_of(&context.raft.metrics().borrow_watched().local_committed);
    if !failpoint::is_on("resignation-untested") {
        examine(context, backlog, committed, Demand::Working).await.map_err(Fault::describe)?;
    }
    let passes = |id| async move { id != leader && passes_large_probe(context, id).await };
    majority_passes(context, passes).await.then_some(()).ok_or("it does not reach a majority")
}

/// Responds to [`Request::CanLead`]. A voter declines whenever it could not win the election, or would soon step down itself.
pub async fn can_lead(context: &Context, backlog: &Backlog, offer: Offer) -> Result<(), &'static str> {
    // The leader may know an earlier site of this node.
    if offer.rank != Offer::ANY_RANK && context.own_rank() <= offer.rank {
        return Err("its priority is not higher");
    }
    if !failpoint::is_on("priority-without-health") {
        examine(context, backlog, offer.committed, Demand::Fit).await.map_err(Fault::describe)?;
    }
    // The fault of the network may still be there, and pings would not show it.
    let is_suspect = context.network_fault.has_ever_resigned();
    let reaches = |id| async move {
        if is_suspect {
            reaches_this_node(context, id).await && passes_large_probe(context, id).await
        } else {
            passes_ping(context, id).await
        }
    };
    let can_win = failpoint::is_on("priority-without-majority") || majority_passes(context, reaches).await;
    can_win.then_some(()).ok_or("it does not reach a majority")
}

/// Returns whether this node and the voters that pass the test are a majority.
async fn majority_passes<F: Future<Output = bool>>(context: &Context, test: impl Fn(NodeId) -> F) -> bool {
    let me = context.me.id;
    let membership = context.membership();
    let is_majority = |passed: &BTreeSet<NodeId>| {
        let mut voter_sets = membership.get_joint_config().iter();
        voter_sets.all(|voters| voters.intersection(passed).count() >= majority(voters.len()))
    };
    let others = membership.voter_ids().filter(|id| *id != me && context.peers.is_reachable(*id));
    let tests = others.map(|id| (id, test(id)));
    let mut results: FuturesUnordered<_> =
        tests.map(|(id, passes)| async move { passes.await.then_some(id) }).collect();
    let mut passed = BTreeSet::from([me]);
    while !is_majority(&passed) {
        let Some(result) = results.next().await else { return false };
        passed.extend(result);
    }
    true
}

/// Returns whether a peer can call this node.
async fn reaches_this_node(context: &Context, peer: NodeId) -> bool {
    context.call_peer(peer, Request::CallBack, context.timing.election_timeout_ms_max).await
        == Some(Response::Done)
}

async fn passes_ping(context: &Context, peer: NodeId) -> bool {
    context.call_peer(peer, Request::Ping, context.timing.election_timeout_ms_min).await.is_some()
}

/// Sends a large probe over a connection of its own, because a packet that never arrives blocks all that follow it.
async fn passes_large_probe(context: &Context, peer: NodeId) -> bool {
    let began = Instant::now();
    // Only the duration of the ping matters. If the ping times out, the probe gets the longest limit.
    passes_ping(context, peer).await;
    let limit = LARGE_PROBE_MIN + began.elapsed() * ROUND_TRIPS_MAX;
    let connection = context.connections.open(peer, &context.raft_addr(peer).unwrap_or_default(), limit);
    answer_within(limit, connection.call(Request::Probe(Bytes::from_static(&PADDING)))).await.is_ok()
}
