//! Pings silent peers, so that each node knows which members it can reach, and which can reach it.

use std::sync::Arc;
use std::time::Duration;

use vaultdb_kv::NodeId;

use crate::context::Context;
use crate::transport::message::Request;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A peer without contact for this long is pinged, in milliseconds.
const PING_MS: u64 = 500;
const PING_MS_MAX: u64 = 1_000;
/// The same for a peer whose call is awaited. The silence makes it ping first, and is too short to count it as unreachable.
const PING_AWAITED_MS: u64 = 1_200;
/// How long after its start a node awaits the calls of followers. Twice the time for which Kubernetes caches names.
const CALL_WAIT_MAX: Duration = Duration::from_secs(60);

/// Whether the leader or another voter has not reached this node since its start, although it runs.
pub fn awaits_calls(context: &Context) -> bool {
    context.membership().nodes().any(|(id, _)| awaits_call(context, *id))
}

fn awaits_call(context: &Context, peer: NodeId) -> bool {
    let Context { peers, me, started, .. } = context;
    // Followers that get heartbeats have no reason to call.
    if peer == me.id || context.is_leader() || peers.calls(peer) > 0 || !peers.is_reachable(peer) {
        return false;
    }
    let leads = context.leadership().leader.as_ref().is_some_and(|leader| leader.id == peer);
    leads || (started.elapsed() < CALL_WAIT_MAX && context.membership().voter_ids().any(|id| id == peer))
}

/// Runs for as long as consensus does. Also keeps the connections and the peer table in line with the membership.
pub async fn ping_peers(context: Arc<Context>) {
    let Context { connections, peers, me, .. } = &*context;
    let mut roles = context.roles_changed.subscribe();
    loop {
        let membership = context.membership();
        peers.set_members(
            membership.nodes().map(|(id, node)| (*id, node.name.as_str(), node.addr.raft.as_str())),
        );
        // Without one, there is nobody to remember.
        if let Ok(applied) = context.applied_membership() {
            peers.remember_members(applied.nodes().map(|(id, _)| *id));
        }
        let is_known = |id| peers.has_claim(id) && !context.was_removed(id);
        connections.retain(|id| membership.get_node(&id).is_some() || is_known(id));
        let others = membership.nodes().map(|(id, _)| *id).filter(|id| *id != me.id);
        let silence =
            |id| Duration::from_millis(if awaits_call(&context, id) { PING_AWAITED_MS } else { PING_MS });
        for id in others.filter(|id| !peers.had_contact_within(*id, silence(*id))) {
            let context = context.clone();
            // The answer is recorded as a contact.
            tokio::spawn(async move { context.call_peer(id, Request::Ping, PING_MS_MAX).await });
        }
        // A new membership takes effect at once.
        tokio::select! {
            _ = roles.changed() => {}
            () = context.tick(CHECK_INTERVAL) => {}
        }
    }
}
