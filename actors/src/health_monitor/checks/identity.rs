//! Checks whether another cluster keeps calling this node as its member, or one of its peers belongs to another cluster.

use super::check::{Check, Observation};
use crate::runtime::component::HealthState;

/// No node can tell which of two clusters has the data that matter.
const ADVICE: &str =
    "check the addresses and data directories of both, and see docs/operate/troubleshooting.md, \"A peer belongs to another cluster\"";

pub(super) struct Identity;

impl Check for Identity {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let standing = observed.replica?.0.standing();
        let Some(caller) = &standing.called_by else {
            return Some(standing.other_peer.as_ref().map_or_else(HealthState::healthy, |peer| {
                HealthState::degraded(format!(
                    "the peer at {} belongs to cluster {}, and this node to cluster {}: {ADVICE}",
                    peer.address, peer.cluster_id, standing.cluster_id
                ))
            }));
        };
        let other = match &caller.cluster_id {
            Some(id) => format!("cluster {id}"),
            None => "a cluster with another secret".to_owned(),
        };
        Some(match standing.is_second {
            true => HealthState::failed(format!(
                "this node has founded a second cluster: {other} has called it as its member. {}",
                standing.ways_out()
            )),
            false => {
                HealthState::degraded(format!("{other} keeps calling this node as its member: {ADVICE}"))
            }
        })
    }
}
