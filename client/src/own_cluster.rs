//! Keeps a client with the cluster that answered it first. Each request names that cluster, and the nodes of others refuse it.
//!
//! A restore or a recovery gives a cluster a new id. So the client moves on, but only while no node of its own cluster answers.

use hyper::HeaderMap;
use parking_lot::Mutex;

pub(crate) const CLUSTER_HEADER: &str = "vault-cluster";
/// Only a node that has founded a second cluster refuses it.
pub(crate) const ANY_CLUSTER: &str = "any";

/// What a node says about its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Named {
    id: String,
    /// The cluster from which it was restored or recovered.
    replaces: Option<String>,
}

impl Named {
    /// `None` for a second cluster or a proxy.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let text = |name| Some(headers.get(name)?.to_str().ok()?.to_owned());
        Some(Self { id: text(CLUSTER_HEADER)?, replaces: text("vault-replaces") })
    }

    /// Whether a revision of the `earlier` cluster means the same here. After a restore or a recovery, the node checks that.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        self.id == earlier.id || self.replaces.as_ref() == Some(&earlier.id)
    }
}

#[derive(Debug, Default)]
pub(crate) struct OwnCluster(Mutex<Option<String>>);

impl OwnCluster {
    /// The value of [`CLUSTER_HEADER`].
    pub(crate) fn header(&self) -> String {
        self.0.lock().as_deref().unwrap_or(ANY_CLUSTER).to_owned()
    }

    pub(crate) fn learn(&self, named: &Named) {
        self.0.lock().get_or_insert_with(|| named.id.clone());
    }

    /// After a round over all `endpoints` that began with the header `meant`, in which nodes `named` their clusters. Returns whether
    /// the client has another cluster now: one that replaces its own, or that most endpoints belong to.
    pub(crate) fn move_on(&self, meant: &str, named: &[Named], endpoints: usize) -> bool {
        if meant == ANY_CLUSTER || named.iter().any(|node| node.id == meant) {
            return false;
        }
        let has_most =
            |id: &str| named.iter().filter(|node| node.id == id).count() >= vaultdb_kv::majority(endpoints);
        let next = named.iter().find(|node| node.replaces.as_deref() == Some(meant) || has_most(&node.id));
        next.map(|next| *self.0.lock() = Some(next.id.clone())).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_moves_only_to_a_successor_or_a_majority_and_never_from_a_cluster_that_answers() {
        let node =
            |id: &str, replaces: Option<&str>| Named { id: id.into(), replaces: replaces.map(Into::into) };
        let (own, other, restored) = (node("own", None), node("b", Some("x")), node("c", Some("own")));
        for (named, endpoints, expected) in [
            (vec![], 3, "own"),
            (vec![other.clone()], 2, "own"),
            (vec![other.clone(), node("d", None)], 3, "own"),
            (vec![other.clone(), other.clone()], 3, "b"),
            (vec![other.clone(), other, own.clone()], 3, "own"),
            (vec![restored.clone()], 5, "c"),
            (vec![restored, own.clone()], 5, "own"),
        ] {
            let cluster = OwnCluster::default();
            cluster.learn(&own);
            named.iter().for_each(|node| cluster.learn(node));
            assert_eq!(cluster.move_on("own", &named, endpoints), expected != "own", "{named:?}");
            assert_eq!(cluster.header(), expected);
        }
    }
}
