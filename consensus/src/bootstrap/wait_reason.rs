//! Why a node waits or refuses to start, in words: what it has met, what it has, and each way out. The way that loses nothing is first.

use std::fmt;

use super::facts::{Answer, Directory, EtcdDataDir, Facts, Peer};
use crate::identity::Newcomer;
use crate::options::NodeMode;
use crate::transport::etcd_peer::NO_MIXING;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// No peer can admit this node now.
    NoLeader,
    /// The node knows of a cluster, but its settings name no peer, and none calls it.
    NotCalled,
    NotAdded,
    BesideEtcd,
    Founders {
        found: usize,
        expect: usize,
    },
    SameName,
    Releases,
    /// A takeover lacks some of etcd's voters.
    Voters,
    /// Foreign data have met data that do not continue them.
    OtherData,
    TooFewCopies,
    /// Damaged data may be needed by their cluster.
    NoMajority,
    /// The cluster no longer lists a node with damaged data.
    Removed,
    UnfinishedRecovery,
    Copy,
}

/// What a node that is not ready tells its operator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Notice {
    /// This text names other nodes and clusters.
    pub situation: String,
    pub ways_out: String,
}

impl Notice {
    pub(super) fn of_progress(situation: String) -> Self {
        Self { situation, ways_out: "The node continues by itself".into() }
    }

    /// A node with damaged data answers like a new one, but never forms a cluster. So this wait may need an operator.
    pub(super) fn of_plan(reason: &str) -> Self {
        let ways_out = "If this lasts, read the logs of the other nodes. If their data is damaged, run `vaultdb check` on each, and see \
                        docs/operate/recovery.md";
        Self { situation: format!("waiting to form a cluster: {reason}"), ways_out: ways_out.into() }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.situation, self.ways_out)
    }
}

impl WaitReason {
    /// Whether starting the other nodes may not be enough to end it.
    pub(super) fn needs_operator(self) -> bool {
        matches!(
            self,
            Self::SameName | Self::Releases | Self::OtherData | Self::TooFewCopies | Self::NoMajority
        )
    }

    pub(super) fn explain(self, facts: &Facts) -> Notice {
        let is_other = |peer: &&Peer| !matches!(&peer.answer, Answer::Newcomer(node) if *node == facts.me);
        let peers: Vec<String> = facts.peers.iter().filter(is_other).map(describe_peer).collect();
        let met = if peers.is_empty() { "no other node".into() } else { peers.join("; ") };
        let situation = format!("{} {met}. This node {}", self.headline(), describe_own(facts));
        Notice { situation, ways_out: self.ways_out(facts) }
    }

    /// The list of the peers follows.
    fn headline(self) -> String {
        match self {
            Self::NoLeader => "waiting to join through",
            Self::NotCalled => "waiting for a cluster to call this node as its member. It has met",
            Self::NotAdded | Self::BesideEtcd => "cannot join through",
            Self::Removed => "this node was removed from cluster membership, according to",
            Self::Founders { found, expect } => {
                return format!("waiting to form a cluster: found {found} of {expect} nodes:");
            }
            Self::SameName => "waiting to form a cluster: two nodes have the same name:",
            Self::Releases => "waiting to form a cluster: these releases cannot do that together:",
            Self::Voters => "waiting for all of etcd's voters:",
            Self::OtherData => "waiting, because the members have data of different origins:",
            Self::TooFewCopies => "waiting, because most of etcd's voters have no data:",
            Self::NoMajority => {
                "no majority is running and no member can repair this node, so nothing was moved:"
            }
            Self::UnfinishedRecovery | Self::Copy => "cannot start. It has asked",
        }
        .into()
    }

    fn ways_out(self, facts: &Facts) -> String {
        let force = facts.mode.how_to_force();
        let reset = facts.mode.how_to_reset();
        let join = facts.mode.how_to_name_peers();
        let (form, name) = match facts.mode {
            NodeMode::Native => ("--bootstrap-expect and --peers", "-id"),
            NodeMode::Etcd => ("--initial-cluster", "peer URL"),
        };
        match self {
            Self::NoLeader if facts.peers.iter().all(|peer| matches!(peer.answer, Answer::Silent(_))) => {
                let wanted = match facts.mode {
                    NodeMode::Native => "-join needs the HTTP port of a member",
                    NodeMode::Etcd => "--initial-cluster needs the peer URL of a member",
                };
                format!("Check the address: {wanted}. Start the other members if they are down")
            }
            // Nothing suggests that a majority is lost.
            Self::NoLeader if facts.clusters().next().is_none() => "Start the other members".into(),
            Self::NoLeader => ways_to_a_leader(facts.mode),
            Self::NotCalled => format!(
                "Start the other members, or start this node with {join}. To bootstrap a new, empty cluster, stop it and {reset}"
            ),
            Self::NotAdded => format!(
                "No member was added with the peer address {}: run `etcdctl member add` first",
                facts.me.addr.raft
            ),
            Self::BesideEtcd => "Add this member after the others are replaced, or start it with etcd".into(),
            Self::Founders { .. } => format!("Start all nodes, with the same {form}"),
            Self::SameName => format!("Give each node its own {name}"),
            Self::Releases => "Start all nodes with this release".into(),
            Self::Voters => format!(
                "Start VaultDB on each, with an empty directory if its disk is lost. If a member is gone for good, start \
                 etcd again and run `etcdctl member remove`; or stop the member with the newest data and {force}"
            ),
            Self::OtherData => format!(
                "Save a running cluster with `etcdctl snapshot save`. To restore, run `etcdutl snapshot restore` with one \
                 snapshot and one token on every member. To drop the data of a member instead, stop it and {reset}"
            ),
            Self::TooFewCopies => format!(
                "Check their --data-dir. To continue without the writes that only they had, stop the member with the newest \
                 data and {force}"
            ),
            Self::NoMajority => "Start the other nodes. If there are none, or they are corrupt too, run `vaultdb check` on each node, and \
                                 see docs/operate/recovery.md, \"More than half of the nodes are corrupt\""
                .into(),
            Self::Removed => format!("To let it join again, {reset} and {join}"),
            Self::Copy => facts.mode.ways_out_of_a_copy(),
            Self::UnfinishedRecovery => format!("To finish it, {force}"),
        }
    }
}

pub(super) fn ways_to_a_leader(mode: NodeMode) -> String {
    let force = mode.how_to_force();
    format!("Start the other members. If a majority is lost for good, stop the member with the newest data and {force}")
}

fn describe_own(facts: &Facts) -> String {
    match &facts.directory {
        Directory::Empty | Directory::Joining => describe_newcomer(&facts.me),
        Directory::Emptied { cluster_id: Some(id), .. } => {
            format!("has quarantined its data of cluster {id}")
        }
        Directory::Emptied { cluster_id: None, .. } => {
            "has lost its files, and does not bootstrap a cluster until member/ is empty".into()
        }
        Directory::Damaged { cluster_id, reason, .. } => {
            format!("has damaged data of cluster {cluster_id}: {reason}")
        }
        Directory::Copy { original } => {
            format!("has an outdated copy of the directory of the node at {original}")
        }
        Directory::Recovering => "has an unfinished recovery".into(),
        Directory::Member { .. } | Directory::Founded { .. } => "is a member of a cluster".into(),
    }
}

fn describe_peer(Peer { address, answer, .. }: &Peer) -> String {
    match answer {
        Answer::Silent(reason) => format!("{address}: {reason}"),
        Answer::Etcd => format!("{address}: it is etcd: {NO_MIXING}"),
        Answer::Newcomer(node) => format!("{address}: it {}", describe_newcomer(node)),
        Answer::Member(cluster) => {
            let leader = if cluster.has_leader { "a leader" } else { "no leader" };
            format!("{address}: it belongs to cluster \"{}\", which has {leader}", cluster.plan.cluster_id)
        }
    }
}

fn describe_newcomer(node: &Newcomer) -> String {
    let Some(EtcdDataDir { origin, revision, position, .. }) = &node.foreign else {
        return match &node.holds_state_of {
            Some(cluster_id) => format!("cannot run, but has an intact state of cluster {cluster_id}"),
            None if node.restores => "has a backup to restore".into(),
            None => "has no data".into(),
        };
    };
    let cluster = format!("etcd's cluster {:x} at revision {revision}", origin.cluster_id);
    match &origin.restored {
        Some(hash) => format!("has the restored snapshot {hash:.8} for {cluster}"),
        None => format!("has data of {cluster}, log index {position}"),
    }
}
