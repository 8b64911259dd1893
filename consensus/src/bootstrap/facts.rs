//! The inputs of the decision how a node starts: its directory, its settings, and what its peers have said.

use vaultdb_kv::NodeId;

use super::holder::HOLDER_ID;
pub use crate::etcd_data_dir::{EtcdDataDir, EtcdDirMember, EtcdOrigin};
use crate::identity::{Newcomer, Plan};
use crate::options::NodeMode;
pub use crate::transport::hello::{Listed, Roster};

#[derive(Debug, Clone)]
pub struct Facts {
    /// This node as it describes itself to others. That includes its foreign data, if it has any.
    pub me: Newcomer,
    pub directory: Directory,
    pub mode: NodeMode,
    pub entry: Entry,
    /// It was started with `--force-new-cluster`.
    pub forces: bool,
    pub peers: Vec<Peer>,
    /// The time is over for which the node listens before it founds a cluster, or looks for a majority before it gives up.
    pub has_waited: bool,
    /// The Unix time.
    pub now_ms: u64,
}

/// What the node's own files say. Foreign data count only beside the first two.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Directory {
    Empty,
    /// It has no data yet, but has looked for a cluster with other nodes.
    Joining,
    /// It has had the data of a cluster, so it may join but never begin one.
    Emptied {
        cluster_id: Option<String>,
        former_id: Option<NodeId>,
    },
    Damaged {
        cluster_id: String,
        former_id: Option<NodeId>,
        reason: String,
        /// The state of another member would heal it, and the attempts to get one are not used up.
        may_fetch: bool,
    },
    /// It has run beside the node at this address, whose directory it is a copy of.
    Copy {
        original: String,
    },
    /// A forced new cluster is half done.
    Recovering,
    Member {
        /// Its last start had `--force-new-cluster`, too.
        was_forced: bool,
    },
    /// A running member of a cluster that empty nodes have founded.
    Founded {
        cluster_id: String,
        members: Vec<Listed>,
        has_writes: bool,
    },
}

/// How the settings tell a node without data to get into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    Alone,
    Join,
    /// The number includes this node.
    Form {
        expect: usize,
    },
}

#[derive(Debug, Clone)]
pub struct Peer {
    /// Where it admits nodes, if that is known, and otherwise its Raft address.
    pub address: String,
    /// The settings or the directory name it. Otherwise it has called this node, or foreign data list it.
    pub is_given: bool,
    pub answer: Answer,
}

#[derive(Debug, Clone)]
pub enum Answer {
    /// It has not answered, or admits nobody. The text says why.
    Silent(String),
    Etcd,
    Newcomer(Newcomer),
    Member(Cluster),
}

/// A cluster as one of its members describes it.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// It lists founders only if they formed the cluster empty.
    pub plan: Plan,
    /// A majority has just confirmed a leader.
    pub has_leader: bool,
    /// `None` if only the plan is known, because the proposer is still starting.
    pub roster: Option<Roster>,
}

impl Cluster {
    pub(super) fn members(&self) -> impl Iterator<Item = &Listed> {
        self.roster.iter().flat_map(|roster| &roster.members)
    }

    pub(super) fn lists_name(&self, name: &str) -> bool {
        self.members().any(|member| member.name == name)
    }

    /// Names are often the same in clusters that have nothing in common. So at least one of the nodes must be at its listed address,
    /// and none may have a namesake that runs elsewhere.
    pub(super) fn lists_all(&self, nodes: &[Listed]) -> bool {
        let namesakes =
            |node: &Listed| self.members().filter(|member| member.name == node.name).collect::<Vec<_>>();
        let is_in_place = |node: &Listed| namesakes(node).iter().any(|member| member.addr == node.addr);
        let is_missed = |node: &Listed| {
            self.lists_name(&node.name) && namesakes(node).iter().all(|member| member.is_silent)
        };
        nodes.iter().any(is_in_place) && nodes.iter().all(|node| is_in_place(node) || is_missed(node))
    }

    pub(super) fn find_instance(&self, instance: &str) -> Option<&Listed> {
        self.members().find(|member| member.instance.as_deref() == Some(instance))
    }
}

/// A member that can give its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Donor {
    pub id: NodeId,
    pub name: String,
    /// Of its Raft port.
    pub address: String,
}

impl Facts {
    /// The running members come first.
    pub(super) fn donors(&self, cluster_id: &str) -> Vec<Donor> {
        let donor = |(_, cluster): (&Peer, &Cluster)| {
            let roster = cluster.roster.as_ref().filter(|_| cluster.plan.cluster_id == cluster_id)?;
            let listed = cluster.members().find(|member| member.id == roster.own_id)?;
            Some(Donor { id: listed.id, name: listed.name.clone(), address: roster.own_addr.raft.clone() })
        };
        let holder = |peer: &Peer| match &peer.answer {
            Answer::Newcomer(node) if node.holds_state_of.as_deref() == Some(cluster_id) => {
                Some(Donor { id: HOLDER_ID, name: node.name.clone(), address: node.addr.raft.clone() })
            }
            _ => None,
        };
        let mut donors: Vec<Donor> = Vec::new();
        for donor in self.clusters().filter_map(donor).chain(self.peers.iter().filter_map(holder)) {
            // A peer that is given may have called, too.
            if !donors.contains(&donor) {
                donors.push(donor);
            }
        }
        donors
    }

    pub(super) fn clusters(&self) -> impl Iterator<Item = (&Peer, &Cluster)> {
        self.peers.iter().filter_map(|peer| match &peer.answer {
            Answer::Member(cluster) => Some((peer, cluster)),
            _ => None,
        })
    }

    /// This node and the chosen peers that belong to no cluster, in the order of their names.
    pub(super) fn newcomers(&self, is_chosen: impl Fn(&Peer) -> bool) -> Vec<Newcomer> {
        let others = self.peers.iter().filter_map(|peer| match &peer.answer {
            Answer::Newcomer(node) if is_chosen(peer) => Some(node),
            _ => None,
        });
        let mut all: Vec<Newcomer> = others.chain([&self.me]).cloned().collect();
        all.sort();
        all.dedup();
        all
    }
}
