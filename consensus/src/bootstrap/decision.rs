//! Decides the next step of a node that starts. It is a pure function, which `consensus/tests/start_model` checks in every state.
//!
//! The decision keeps five rules (ADR 49):
//!
//! 1. No second cluster by accident: a cluster that empty nodes have founded gives way to an older one that has a leader and lists
//!    all its members.
//! 2. Data never yield in silence: a node with foreign data joins only a cluster whose plan lists them.
//! 3. Nobody admits itself: in etcd's place, a node joins only a cluster that lists its name.
//! 4. No promise without copies: all nodes of a takeover or restore are voters from its beginning, and none votes for its first leader
//!    without the data.
//! 5. Healing never changes who votes: a node that was removed is not rebuilt.

use std::cmp::Reverse;

use vaultdb_kv::{majority, NodeId, Versions};

use super::facts::{
    Answer, Cluster, Directory, Donor, Entry, EtcdDataDir, EtcdDirMember, Facts, Listed, Peer,
};
use super::wait_reason::WaitReason;
use crate::cluster_id::is_younger;
use crate::identity::{Newcomer, Plan};
use crate::options::NodeMode;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Runs as the member that the directory has.
    Resume,
    /// Becomes the only member of a new cluster with its data.
    Force,
    /// Replaces its damaged state by that of one of these members, and keeps its id.
    Fetch(Vec<Donor>),
    /// Quarantines its damaged data.
    SetAside,
    /// Waits a moment for a cluster to call it.
    Listen,
    /// Creates an empty cluster alone.
    Found,
    Propose(Proposal),
    /// Waits for another of these nodes to propose a cluster of them.
    Accept(Vec<Newcomer>),
    /// Becomes a founder of the empty cluster that another node has begun.
    Begin(Plan),
    /// Copies the state of one of these members, and becomes the voter with this id.
    Copy {
        cluster_id: String,
        id: NodeId,
        donors: Vec<Donor>,
    },
    Join {
        cluster_id: String,
        through: String,
    },
    /// Gives up its unused cluster, and decides again as a node without data.
    StartOver,
    /// Keeps its data, but serves no keys and admits nobody, because this other cluster is the one that clients mean.
    Withdraw {
        cluster_id: String,
    },
    Wait(WaitReason),
    Refuse(WaitReason),
}

impl Step {
    pub(super) fn needs_donor(&self) -> bool {
        matches!(self, Self::Fetch(_) | Self::Copy { .. })
    }
}

/// A new cluster. It begins with the foreign data or the backup of the node that proposes it, if that has any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// In the order of their names.
    pub voters: Vec<Newcomer>,
    pub learners: Vec<EtcdDirMember>,
}

pub fn decide(facts: &Facts) -> Step {
    match &facts.directory {
        Directory::Member { was_forced: false } | Directory::Recovering | Directory::Copy { .. }
            if facts.forces =>
        {
            Step::Force
        }
        Directory::Copy { .. } => Step::Refuse(WaitReason::Copy),
        Directory::Member { .. } => Step::Resume,
        Directory::Recovering => Step::Refuse(WaitReason::UnfinishedRecovery),
        Directory::Founded { cluster_id, members, has_writes } => {
            as_founded(facts, cluster_id, members, *has_writes)
        }
        Directory::Damaged { cluster_id, former_id, .. }
        | Directory::Emptied { cluster_id: Some(cluster_id), former_id }
            if former_id.is_some_and(|id| was_removed(facts, cluster_id, id)) =>
        {
            Step::Refuse(WaitReason::Removed)
        }
        Directory::Damaged { cluster_id, may_fetch: true, .. } if !facts.donors(cluster_id).is_empty() => {
            Step::Fetch(facts.donors(cluster_id))
        }
        Directory::Damaged { cluster_id, may_fetch, .. } => {
            match find_led(facts, |_, cluster| cluster.plan.cluster_id == *cluster_id) {
                Some(_) => Step::SetAside,
                // A node that knows nobody, and that nobody calls, may be the only member.
                None if facts.has_waited && facts.peers.is_empty() => Step::Refuse(WaitReason::NoMajority),
                // A node that keeps its vote stays. If it exited, too, it might never run at the same time as its donor.
                None if facts.has_waited && !may_fetch => Step::Refuse(WaitReason::NoMajority),
                None => Step::Wait(WaitReason::NoMajority),
            }
        }
        Directory::Emptied { cluster_id, .. } => {
            let is_own = |peer: &Peer, cluster: &Cluster| match cluster_id {
                Some(own) => cluster.plan.cluster_id == *own,
                None => may_join(facts, peer, cluster),
            };
            find_led(facts, is_own).map_or(Step::Wait(WaitReason::NoLeader), join)
        }
        Directory::Empty | Directory::Joining => match &facts.me.foreign {
            Some(_) if facts.forces => {
                Step::Propose(Proposal { voters: vec![facts.me.clone()], learners: Vec::new() })
            }
            Some(data) => as_planned(facts).unwrap_or_else(|| with_etcd_data(facts, data)),
            None => as_planned(facts).unwrap_or_else(|| without_data(facts)),
        },
    }
}

fn as_founded(facts: &Facts, own_id: &str, members: &[Listed], has_writes: bool) -> Step {
    let comes_first = |_: &Peer, other: &Cluster| {
        let id = &other.plan.cluster_id;
        // An unused cluster has nothing to lose, so it does not depend on clocks.
        let is_older = !has_writes || !is_younger(id, own_id, facts.now_ms);
        id != own_id && is_older && other.lists_all(members)
    };
    match find_led(facts, comes_first) {
        Some((_, cluster)) if has_writes => Step::Withdraw { cluster_id: cluster.plan.cluster_id.clone() },
        Some(_) => Step::StartOver,
        None if !has_writes && members.len() == 1 && data_that_need_me(facts).is_some() => Step::StartOver,
        None => Step::Resume,
    }
}

/// Whether a confirmed membership lacks the node. It may have joined under a new id already, and missed the answer.
fn was_removed(facts: &Facts, cluster_id: &str, former_id: NodeId) -> bool {
    let lacks_me = |_: &Peer, cluster: &Cluster| {
        cluster.plan.cluster_id == cluster_id
            && cluster.members().all(|member| member.id != former_id)
            && cluster.find_instance(&facts.me.instance).is_none()
    };
    find_led(facts, lacks_me).is_some()
}

/// The step of a node that a cluster knows by its instance. Without a leader nobody can admit it, and its vote may be the one that
/// is missing.
fn as_planned(facts: &Facts) -> Option<Step> {
    let instance = &facts.me.instance;
    let is_founder = |cluster: &Cluster| cluster.plan.id_of(instance).is_some();
    let led = find_led(facts, |_, cluster| is_founder(cluster) || cluster.find_instance(instance).is_some());
    let without_leader = |(_, cluster): (&Peer, &Cluster)| {
        if is_founder(cluster) {
            return Some(Step::Begin(cluster.plan.clone()));
        }
        Some(Step::Copy {
            cluster_id: cluster.plan.cluster_id.clone(),
            id: cluster.find_instance(instance).filter(|member| member.is_voter)?.id,
            donors: facts.donors(&cluster.plan.cluster_id),
        })
    };
    led.map(join).or_else(|| facts.clusters().find_map(without_leader))
}

fn with_etcd_data(facts: &Facts, data: &EtcdDataDir) -> Step {
    let learner = data.learner_instance(data.member_id);
    let lists_learner = |_: &Peer, cluster: &Cluster| cluster.find_instance(&learner).is_some();
    match find_led(facts, lists_learner) {
        Some(led) => join(led),
        None if facts.clusters().any(|(peer, cluster)| lists_learner(peer, cluster)) => {
            Step::Wait(WaitReason::NoLeader)
        }
        None => take_over(facts, data),
    }
}

fn without_data(facts: &Facts) -> Step {
    let is_wanted = |peer: &Peer, cluster: &Cluster| may_join(facts, peer, cluster);
    if let Some(led) = find_led(facts, is_wanted) {
        return join(led);
    }
    if let Some(data) = data_that_need_me(facts) {
        return take_over(facts, data);
    }
    if facts.clusters().any(|(peer, cluster)| is_wanted(peer, cluster)) {
        return Step::Wait(WaitReason::NoLeader);
    }
    if find_led(facts, |peer, _| peer.is_given).is_some() {
        return Step::Refuse(WaitReason::NotAdded);
    }
    match facts.entry {
        Entry::Alone if facts.directory == Directory::Joining => Step::Wait(WaitReason::NotCalled),
        Entry::Alone if facts.has_waited && facts.me.restores => form(facts, 1),
        Entry::Alone if facts.has_waited => Step::Found,
        Entry::Alone => Step::Listen,
        Entry::Join if facts.peers.iter().any(|peer| matches!(peer.answer, Answer::Etcd)) => {
            Step::Refuse(WaitReason::BesideEtcd)
        }
        Entry::Join => Step::Wait(WaitReason::NoLeader),
        Entry::Form { expect } => form(facts, expect),
    }
}

/// Whether a node without data belongs in this cluster. A caller without a leader does not hold up a node that has peers.
fn may_join(facts: &Facts, peer: &Peer, cluster: &Cluster) -> bool {
    let is_listed = cluster.lists_name(&facts.me.name);
    match (peer.is_given, facts.mode) {
        (false, _) => is_listed && (facts.entry == Entry::Alone || cluster.has_leader),
        (true, NodeMode::Native) => true,
        (true, NodeMode::Etcd) => is_listed,
    }
}

/// The first wanted cluster with a leader. That of a given peer comes first, and then one that lists this node.
fn find_led(facts: &Facts, is_wanted: impl Fn(&Peer, &Cluster) -> bool) -> Option<(&Peer, &Cluster)> {
    let led = facts.clusters().filter(|(peer, cluster)| cluster.has_leader && is_wanted(peer, cluster));
    led.min_by_key(|(peer, cluster)| (!peer.is_given, !cluster.lists_name(&facts.me.name)))
}

fn join((peer, cluster): (&Peer, &Cluster)) -> Step {
    Step::Join { cluster_id: cluster.plan.cluster_id.clone(), through: peer.address.clone() }
}

/// The foreign data of a peer in which this node is a voter.
fn data_that_need_me(facts: &Facts) -> Option<&EtcdDataDir> {
    let mut all = facts.peers.iter().filter_map(|peer| match &peer.answer {
        Answer::Newcomer(node) => node.foreign.as_ref(),
        _ => None,
    });
    all.find(|data| data.voters().any(|voter| voter.name == facts.me.name))
}

fn form(facts: &Facts, expect: usize) -> Step {
    let voters = facts.newcomers(|peer| peer.is_given);
    if voters.len() != expect {
        return Step::Wait(WaitReason::Founders { found: voters.len(), expect });
    }
    if voters.iter().any(|node| node.foreign.is_some()) {
        return Step::Wait(WaitReason::OtherData);
    }
    let proposer = voters.iter().find(|node| node.restores).unwrap_or(&voters[0]).clone();
    agree(facts, &proposer, Proposal { voters, learners: Vec::new() })
}

/// The newest successor of `known` has the list of members that counts.
fn take_over(facts: &Facts, known: &EtcdDataDir) -> Step {
    let nodes = facts.newcomers(|_| true);
    let holders = nodes.iter().filter_map(|node| Some((node, node.foreign.as_ref()?)));
    let votes_in = |data: &EtcdDataDir, node: &Newcomer| data.voters().any(|voter| voter.name == node.name);
    let successors = holders.filter(|(node, data)| known.precedes(data) && votes_in(data, node));
    let found = successors.min_by_key(|(_, data)| Reverse(data.position));
    let newest = found.map_or(known, |(_, data)| data);
    if facts.clusters().any(|(peer, _)| newest.voters().any(|voter| voter.address == peer.address)) {
        return Step::Wait(WaitReason::OtherData);
    }
    let Some((most_applied, _)) = found else { return Step::Wait(WaitReason::Voters) };

    let voters: Vec<Newcomer> = nodes.iter().filter(|node| votes_in(newest, node)).cloned().collect();
    if voters.iter().flat_map(|node| &node.foreign).any(|data| !data.precedes(newest)) {
        return Step::Wait(WaitReason::OtherData);
    }
    if voters.len() < newest.voters().count() || !voters.contains(&facts.me) {
        return Step::Wait(WaitReason::Voters);
    }
    // A write that etcd has acknowledged was on a majority. A snapshot is complete by itself.
    let empty = voters.iter().filter(|node| !node.has_data()).count();
    if newest.origin.restored.is_none() && empty >= majority(voters.len()) {
        return Step::Wait(WaitReason::TooFewCopies);
    }
    let learners = newest.members.iter().filter(|member| member.is_learner).cloned().collect();
    let proposer = with_newest_log(&voters).unwrap_or(most_applied).clone();
    agree(facts, &proposer, Proposal { voters, learners })
}

/// The voter that would win an election of etcd, and so has every committed revocation (Raft, section 5.4.1). Returns `None` if the
/// end of a log is unknown.
fn with_newest_log(voters: &[Newcomer]) -> Option<&Newcomer> {
    let holders = voters.iter().filter_map(|node| Some((node, node.foreign.as_ref()?)));
    let ranked: Option<Vec<_>> =
        holders.map(|(node, data)| Some((Reverse((data.log_end?, data.position)), node))).collect();
    ranked?.into_iter().min().map(|(_, node)| node)
}

fn agree(facts: &Facts, proposer: &Newcomer, proposal: Proposal) -> Step {
    let voters = &proposal.voters;
    if voters.windows(2).any(|two| two[0].name == two[1].name) {
        Step::Wait(WaitReason::SameName)
    } else if Versions::common(voters.iter().map(|node| node.versions)).is_none() {
        Step::Wait(WaitReason::Releases)
    } else if *proposer == facts.me {
        Step::Propose(proposal)
    } else {
        Step::Accept(proposal.voters)
    }
}
