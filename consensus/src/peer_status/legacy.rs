//! Release 0.6.0 has a request for each part of the status. They are needed for as long as it may be a peer.

use vaultdb_kv::NodeId;

use super::contents::{learn, own_gossip, unresolved_members};
use crate::context::Context;
use crate::transport::message::{Gossip, Health, PeerStatus, Request, Response};

/// Collects the status of a peer, and tells it the gossip.
pub(super) async fn exchange(
    context: &Context,
    peer: NodeId,
    own: Option<Gossip>,
    limit_ms: u64,
) -> Option<PeerStatus> {
    let ask = |request| context.call_peer(peer, request, limit_ms);
    let (ability, alarms) = tokio::join!(ask(Request::GetAbility), ask(Request::GetAlarms));
    let (Response::Ability { applied, .. }, Response::Alarms(alarms)) = (ability?, alarms?) else {
        return None;
    };
    let health = Health { alarms, applied };
    let Some(own) = own else { return Some(PeerStatus { health, gossip: None }) };

    let Response::Announce(addresses) = ask(Request::Announce(own.addresses)).await? else { return None };
    let Response::Sites(sites) = ask(Request::ExchangeSites(own.sites)).await? else { return None };
    let mut ips = Vec::new();
    for id in unresolved_members(context) {
        if let Response::Ip(Some(ip)) = ask(Request::GetIp(id)).await? {
            ips.push((id, ip));
        }
    }
    Some(PeerStatus { health, gossip: Some(Gossip { addresses, sites, ips }) })
}

pub fn respond(context: &Context, from: NodeId, request: Request) -> Response {
    let Health { alarms, applied } = context.health();
    match request {
        Request::GetAbility => Response::Ability { has_space: !alarms.is_full, applied },
        Request::GetAlarms => Response::Alarms(alarms),
        Request::GetIp(member) => Response::Ip(context.peers.ip(member)),
        Request::Announce(addresses) => {
            learn(context, from, Gossip { addresses, ..Gossip::default() });
            Response::Announce(own_gossip(context).addresses)
        }
        Request::ExchangeSites(sites) => {
            learn(context, from, Gossip { sites, ..Gossip::default() });
            Response::Sites(context.sites())
        }
        _ => Response::Refused("unexpected request".into()),
    }
}
