//! What this node knows of the sites of all members, including those that are down.
//!
//! Invariant: hearsay never replaces what a member that is reachable has said itself.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use vaultdb_kv::NodeId;

use crate::site::{Rank, Site, SiteClaim};

#[derive(Debug)]
pub struct SiteTable {
    me: NodeId,
    claims: RwLock<BTreeMap<NodeId, SiteClaim>>,
}

/// Who has passed a claim on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Witness {
    /// The member itself.
    Itself,
    /// Another member or a file, while the member itself can be asked.
    OfReachable,
    OfUnreachable,
}

impl SiteTable {
    pub fn new(own: SiteClaim) -> Self {
        Self { me: own.id, claims: RwLock::new(BTreeMap::from([(own.id, own)])) }
    }

    pub fn site(&self, id: NodeId) -> Option<Site> {
        self.claims.read().get(&id).map(|claim| claim.site.clone())
    }

    /// That of the default site, if the site is not known.
    pub fn rank(&self, id: NodeId) -> Rank {
        self.claims.read().get(&id).map_or_else(|| Site::default().rank(), |claim| claim.site.rank())
    }

    pub fn own_rank(&self) -> Rank {
        self.rank(self.me)
    }

    /// By id, with this node's own.
    pub fn claims(&self) -> Vec<SiteClaim> {
        self.claims.read().values().cloned().collect()
    }

    /// The clock of a member may have been set back, so its own claim wins even against one that seems to be later.
    pub fn add(&self, claim: SiteClaim, witness: Witness) {
        let mut claims = self.claims.write();
        let is_better = |known: &SiteClaim| match witness {
            Witness::Itself => true,
            Witness::OfReachable => false,
            Witness::OfUnreachable => known.since_ms < claim.since_ms,
        };
        if claim.id != self.me && claims.get(&claim.id).is_none_or(is_better) {
            claims.insert(claim.id, claim);
        }
    }

    pub fn retain(&self, members: &BTreeSet<NodeId>) {
        self.claims.write().retain(|id, _| *id == self.me || members.contains(id));
    }

    /// Whether the member has a zone, and no node there is alive.
    pub fn is_in_lost_zone(&self, id: NodeId, is_alive: impl Fn(NodeId) -> bool) -> bool {
        let claims = self.claims.read();
        let Some(zone) = claims.get(&id).and_then(|claim| claim.site.zone.as_ref()) else { return false };
        !claims.values().any(|claim| claim.site.zone.as_ref() == Some(zone) && is_alive(claim.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(id: NodeId, zone: &str, since_ms: u64) -> SiteClaim {
        SiteClaim { id, site: Site { zone: Some(zone.into()), ..Site::default() }, since_ms }
    }

    #[test]
    fn a_member_knows_its_site_best() {
        let table = SiteTable::new(claim(1, "own", 5));
        for (zone, since_ms, witness, known) in [
            ("a", 5, Witness::OfReachable, "a"),
            ("b", 6, Witness::OfReachable, "a"),
            ("b", 4, Witness::OfUnreachable, "a"),
            ("b", 6, Witness::OfUnreachable, "b"),
            ("c", 1, Witness::Itself, "c"),
        ] {
            table.add(claim(1, zone, since_ms), witness);
            table.add(claim(2, zone, since_ms), witness);
            let zones = [1, 2].map(|id| table.site(id).and_then(|site| site.zone).unwrap_or_default());
            assert_eq!(zones, ["own", known]);
        }
        table.retain(&BTreeSet::new());
        assert_eq!(table.claims(), [claim(1, "own", 5)]);
    }

    #[test]
    fn a_zone_is_lost_when_all_its_nodes_are() {
        let table = SiteTable::new(claim(1, "a", 0));
        for (id, zone) in [(2, "a"), (3, "b"), (4, "b")] {
            table.add(claim(id, zone, 0), Witness::Itself);
        }
        let lost = |alive: &[NodeId]| {
            Vec::from_iter((1..=5).filter(|id| table.is_in_lost_zone(*id, |id| alive.contains(&id))))
        };
        assert_eq!((lost(&[1]), lost(&[1, 4])), (vec![3, 4], vec![]));
    }
}
