//! Tests now whether this node reaches a majority. A recent contact may have been in one direction only, or with small messages.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use vaultdb_kv::NodeId;

use crate::context::Context;
use crate::transport::connection::answer_within;
use crate::transport::message::Request;

/// This fills a packet even in a network with jumbo frames.
static PADDING: [u8; 16 << 10] = [0; 16 << 10];
/// A large probe gets this time, and [`ROUND_TRIPS_MAX`] times that of a ping. So a link that is only slow or busy passes.
const LARGE_PROBE_MIN: Duration = Duration::from_secs(1);
const ROUND_TRIPS_MAX: u32 = 10;

/// Whether this node and the voters that pass the test are a majority.
pub async fn majority_passes<F: Future<Output = bool>>(
    context: &Context,
    test: impl Fn(NodeId) -> F,
) -> bool {
    let (me, membership) = (context.me.id, context.membership());
    let is_majority = |passed: &BTreeSet<NodeId>| {
        let mut voter_sets = membership.get_joint_config().iter();
        voter_sets.all(|voters| voters.intersection(passed).count() > voters.len() / 2)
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

pub async fn answers_ping(context: &Context, peer: NodeId) -> bool {
    context.call_peer(peer, Request::Ping, context.timing.election_timeout_ms_min).await.is_some()
}

/// It has a connection of its own: a packet that never arrives blocks all that follow it.
pub async fn answers_large_probe(context: &Context, peer: NodeId) -> bool {
    let began = Instant::now();
    // Only the time counts. If the ping runs out of it, the probe gets the most.
    answers_ping(context, peer).await;
    let limit = LARGE_PROBE_MIN + began.elapsed() * ROUND_TRIPS_MAX;
    let connection = context.connections.open(peer, &context.raft_addr(peer).unwrap_or_default(), limit);
    answer_within(limit, connection.call(Request::Probe(Bytes::from_static(&PADDING)))).await.is_ok()
}
