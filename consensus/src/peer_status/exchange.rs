//! Exchanges the status with peers. A request and its response have the same contents, so both sides learn.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use vaultdb_kv::NodeId;

use super::contents::{learn, own_gossip, unresolved_members};
use crate::context::Context;
use crate::transport::message::{Gossip, Health, PeerStatus, Request, Response};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// This leaves time to dial a second address of a member that has moved.
const GOSSIP_MS_MAX: u64 = 1_500;
const HEALTH_MS_MAX: u64 = 800;

/// Gossips with each member after the start, and again after each change. So a cluster at rest sends nothing.
/// `is_searching` tells whether this node has lost its leader, perhaps because members have moved.
pub async fn spread_gossip(context: Arc<Context>, is_searching: impl Fn() -> bool) {
    let context = &*context;
    let mut spread = None;
    let mut untold = BTreeSet::new();
    loop {
        context.tick(CHECK_INTERVAL).await;
        let membership = context.membership();
        let is_searching = is_searching();
        let known = Some((*membership.log_id(), context.peers.generation()));
        if spread != known || is_searching || !unresolved_members(context).is_empty() {
            spread = known;
            untold = context.known_peers(&membership);
        }
        let due = untold.iter().copied().filter(|id| is_searching || context.peers.is_reachable(*id));
        let tell = |id| async move { gossip_with(context, id, GOSSIP_MS_MAX).await.then_some(id) };
        for told in join_all(due.map(tell)).await.into_iter().flatten() {
            untold.remove(&told);
        }
    }
}

/// Tells a peer the addresses and sites that this node knows, and learns those of the peer. Returns whether it has responded.
pub async fn gossip_with(context: &Context, peer: NodeId, limit_ms: u64) -> bool {
    exchange(context, peer, Some(own_gossip(context)), limit_ms).await.is_some()
}

/// Asks these peers now, and leaves out those that do not respond.
pub async fn health_of(context: &Context, peers: Vec<NodeId>) -> Vec<(NodeId, Health)> {
    let ask = |id| async move { Some((id, exchange(context, id, None, HEALTH_MS_MAX).await?)) };
    join_all(peers.into_iter().map(ask)).await.into_iter().flatten().collect()
}

pub async fn exchange(
    context: &Context,
    peer: NodeId,
    gossip: Option<Gossip>,
    limit_ms: u64,
) -> Option<Health> {
    let request = Request::ExchangeStatus(Box::new(PeerStatus { health: context.health(), gossip }));
    let Response::Status(status) = context.call_peer(peer, request, limit_ms).await? else { return None };
    let health = status.health;
    record(context, peer, *status);
    Some(health)
}

/// Responds to [`Request::ExchangeStatus`].
pub fn respond(context: &Context, from: NodeId, status: PeerStatus) -> Response {
    let wants_gossip = status.gossip.is_some();
    record(context, from, status);
    let gossip = wants_gossip.then(|| own_gossip(context));
    Response::Status(Box::new(PeerStatus { health: context.health(), gossip }))
}

fn record(context: &Context, from: NodeId, status: PeerStatus) {
    context.peers.record_health(from, status.health);
    if let Some(gossip) = status.gossip {
        learn(context, from, gossip);
    }
}
