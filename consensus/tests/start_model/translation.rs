//! Turns what a node of the model sees into the inputs of the real decision, and its step back. Names and addresses are numbers.

use std::collections::HashMap;

use vaultdb_consensus::bootstrap::facts::{
    self, Answer, Cluster, Directory, EtcdDataDir, EtcdDirMember, EtcdOrigin, Facts, Listed, Peer, Roster,
};
use vaultdb_consensus::bootstrap::Step;
use vaultdb_consensus::identity::{Newcomer, Plan};
use vaultdb_consensus::NodeMode;
use vaultdb_kv::{MemberAddr, NodeId, Versions};

use crate::world::{Action, Data, Disk, Entry, Heard, Instances, Node, View, NODES, OLD};

/// The decision is a pure function, so each view needs it only once.
pub struct Decider {
    decision: fn(&Facts) -> Step,
    known: HashMap<View, Action>,
}

impl Decider {
    pub fn new(decision: fn(&Facts) -> Step) -> Self {
        Self { decision, known: HashMap::new() }
    }

    pub fn decide(&mut self, view: View) -> Action {
        *self.known.entry(view).or_insert_with(|| action((self.decision)(&facts(view))))
    }
}

fn facts(View { is_etcd, me, node, lone, heard }: View) -> Facts {
    let Node { disk, instance, data, entry, forces, was_forced, .. } = node;
    let directory = match (disk, lone) {
        (Disk::Empty, _) => Directory::Empty,
        (Disk::Joining, _) => Directory::Joining,
        (Disk::Damaged, _) => Directory::Damaged {
            cluster_id: OLD.to_string(),
            former_id: None,
            reason: String::new(),
            may_fetch: false,
        },
        (Disk::Emptied, _) => Directory::Emptied { cluster_id: Some(OLD.to_string()), former_id: None },
        (Disk::Member(id), Some(has_writes)) => {
            let members = vec![voter((newcomer(me, instance, None, false), 1))];
            Directory::Founded { cluster_id: id.to_string(), members, has_writes }
        }
        (Disk::Member(_), None) => Directory::Member { was_forced },
    };
    let is_given = entry != Entry::Alone && data.is_none();
    let peer = |peer: usize| Peer { address: peer.to_string(), is_given, answer: answer(peer, heard[peer]) };
    Facts {
        me: newcomer(me, instance, data, entry == Entry::Restore),
        directory,
        mode: if is_etcd { NodeMode::Etcd } else { NodeMode::Native },
        entry: match entry {
            Entry::Alone => facts::Entry::Alone,
            Entry::Join => facts::Entry::Join,
            Entry::Form | Entry::Restore => facts::Entry::Form { expect: 3 },
        },
        forces,
        peers: NODES.into_iter().filter(|peer| *peer != me).map(peer).collect(),
        has_waited: true,
        now_ms: 0,
    }
}

fn answer(peer: usize, heard: Heard) -> Answer {
    let listed = |instances: Instances| {
        NODES.into_iter().filter_map(move |node| Some(newcomer(node, instances[node]?, None, false)))
    };
    match heard {
        Heard::Nothing => Answer::Silent(String::new()),
        Heard::Newcomer { instance, data, restores } => {
            Answer::Newcomer(newcomer(peer, instance, data, restores))
        }
        Heard::Member { id, voters, founders, has_leader } => {
            let founders: Vec<_> = listed(founders.unwrap_or_default()).collect();
            let members = listed(voters).zip(1..).map(voter).collect();
            let roster = Some(Roster { own_id: 0, own_addr: MemberAddr::default(), members });
            Answer::Member(Cluster {
                plan: Plan { cluster_id: id.to_string(), ..Plan::new(&founders) },
                has_leader,
                roster,
            })
        }
    }
}

fn voter((node, id): (Newcomer, NodeId)) -> Listed {
    Listed {
        id,
        name: node.name,
        instance: Some(node.instance),
        is_voter: true,
        is_silent: false,
        addr: Some(node.addr.raft),
    }
}

pub fn newcomer(node: usize, instance: u8, data: Option<Data>, restores: bool) -> Newcomer {
    Newcomer {
        name: node.to_string(),
        instance: format!("{node}{instance}"),
        addr: MemberAddr { raft: node.to_string(), http: node.to_string() },
        versions: Versions::of_this_build(),
        restores,
        foreign: data.map(|data| foreign(node, data)),
        holds_state_of: None,
    }
}

fn foreign(owner: usize, data: Data) -> EtcdDataDir {
    let (restored, position) = match data {
        Data::Snapshot => (Some("one".into()), 3),
        Data::OtherSnapshot => (Some("other".into()), 3),
        Data::Older => (None, 10),
        Data::Split => (None, 15),
        Data::Newer => (None, 20),
    };
    let member = |node: usize| EtcdDirMember {
        id: node as u64,
        name: node.to_string(),
        address: node.to_string(),
        is_learner: false,
    };
    let members =
        NODES.into_iter().filter(|node| data != Data::Split || *node == owner).map(member).collect();
    let origin = EtcdOrigin { cluster_id: 1, restored };
    EtcdDataDir {
        origin,
        member_id: owner as u64,
        position,
        revision: position,
        members,
        log_end: Some((1, position)),
    }
}

fn action(step: Step) -> Action {
    let instances = |voters: Vec<Newcomer>| {
        NODES.map(|node| {
            voters.iter().find_map(|voter| voter.instance.strip_prefix(&node.to_string())?.parse().ok())
        })
    };
    match step {
        // A supervisor starts a node again that has refused.
        Step::Resume | Step::Listen | Step::Refuse(_) => Action::None,
        Step::Wait(_) => Action::Wait,
        Step::Force => Action::Force,
        Step::Fetch(_) => unreachable!("a node that may fetch a state stays the member that it is"),
        Step::SetAside => Action::SetAside,
        Step::Found => Action::Found,
        Step::Propose(proposal) => Action::Propose(instances(proposal.voters)),
        Step::Accept(voters) => Action::Accept(instances(voters)),
        Step::Begin(plan) => Action::Begin(plan.cluster_id.parse().unwrap()),
        Step::Copy { cluster_id, .. } => Action::Copy(cluster_id.parse().unwrap()),
        Step::Join { cluster_id, .. } => Action::Join(cluster_id.parse().unwrap()),
        Step::StartOver => Action::StartOver,
        Step::Withdraw { .. } => Action::Withdraw,
    }
}
