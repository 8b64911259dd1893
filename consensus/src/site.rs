//! Where a node stands and how much it should lead. These are settings of each node: the replicated state does not have them.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::NodeId;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Site {
    /// The place whose nodes may fail together. It has the form of a node name.
    #[serde(deserialize_with = "decode_zone")]
    pub zone: Option<String>,
    /// Leadership moves to a voter with a higher one.
    pub leader_priority: u64,
    /// Whether it leads only while no other voter can.
    pub is_tiebreaker: bool,
}

/// The site that a member has named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteClaim {
    pub id: NodeId,
    pub site: Site,
    /// Unix time in milliseconds at which its process started.
    pub since_ms: u64,
}

/// Orders voters by how much they should lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rank {
    Tiebreaker,
    Priority(u64),
}

impl Site {
    pub(crate) fn rank(&self) -> Rank {
        match self.is_tiebreaker {
            true => Rank::Tiebreaker,
            false => Rank::Priority(self.leader_priority),
        }
    }
}

/// Whether the member has a zone, and no node there is alive.
pub fn is_in_lost_zone(sites: &[SiteClaim], id: NodeId, is_alive: impl Fn(NodeId) -> bool) -> bool {
    let zone = sites.iter().find(|claim| claim.id == id).and_then(|claim| claim.site.zone.as_ref());
    zone.is_some() && !sites.iter().any(|claim| claim.site.zone.as_ref() == zone && is_alive(claim.id))
}

fn decode_zone<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let zone = Option::<String>::deserialize(deserializer)?;
    zone.as_deref().map(check_node_name).transpose().map_err(D::Error::custom)?;
    Ok(zone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_lost_when_all_its_nodes_are() {
        let sites = [(1, "a"), (2, "a"), (3, "b"), (4, "b")].map(|(id, zone)| SiteClaim {
            id,
            site: Site { zone: Some(zone.into()), ..Site::default() },
            since_ms: 0,
        });
        let lost = |alive: &[NodeId]| {
            Vec::from_iter((1..=5).filter(|id| is_in_lost_zone(&sites, *id, |id| alive.contains(&id))))
        };
        assert_eq!((lost(&[1]), lost(&[1, 4])), (vec![3, 4], vec![]));
    }
}
