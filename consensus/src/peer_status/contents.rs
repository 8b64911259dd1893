//! What this node puts into its status, and what it takes from that of a peer.

use vaultdb_client::resolver;
use vaultdb_kv::NodeId;

use crate::api::Claim;
use crate::context::Context;
use crate::transport::message::Gossip;
use crate::transport::tcp::{needs_name_server, split_address};

/// All that this node knows of where the members are, itself included.
pub fn own_gossip(context: &Context) -> Gossip {
    let Context { me, peers, site, .. } = context;
    let membership = context.membership();
    let mut addresses = peers.claims();
    addresses.retain(|claim| membership.get_node(&claim.id).is_some());
    addresses.push(Claim { id: me.id, addr: me.addr.clone(), since_ms: site.since_ms });
    let ips = membership.nodes().filter_map(|(id, _)| Some((*id, peers.ip(*id)?))).collect();
    Gossip { addresses, sites: context.sites(), ips }
}

pub fn learn(context: &Context, from: NodeId, gossip: Gossip) {
    let Context { me, peers, .. } = context;
    let membership = context.membership();
    // A node that is not in this membership may have been removed. Only without a leader is it worth a try: it may be new, and even lead.
    let is_wanted =
        |id| id == from || membership.get_node(&id).is_some() || !context.leaderless.borrow().is_zero();
    for claim in gossip.addresses.into_iter().filter(|claim| claim.id != me.id && is_wanted(claim.id)) {
        peers.add_claim(claim, Some(from));
    }
    for claim in gossip.sites.into_iter().filter(|claim| membership.get_node(&claim.id).is_some()) {
        peers.add_site(claim, Some(from));
    }
    let unresolved = unresolved_members(context);
    for (id, ip) in gossip.ips.into_iter().filter(|(id, _)| unresolved.contains(id)) {
        peers.record_ip(id, ip);
    }
}

/// The members of which no IP address is known. Two members that start together may not find each other's names for as long as a
/// name server caches their absence. Neither can then tell the other its address, but both have told it to the rest.
pub fn unresolved_members(context: &Context) -> Vec<NodeId> {
    let is_unknown = |(host, _)| needs_name_server(host) && resolver::known(host).is_empty();
    let membership = context.membership();
    let without_ip =
        membership.nodes().filter(|(id, _)| **id != context.me.id && context.peers.ip(**id).is_none());
    without_ip
        .filter(|(_, node)| split_address(&node.addr.raft).is_some_and(is_unknown))
        .map(|(id, _)| *id)
        .collect()
}
