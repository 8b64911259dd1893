//! A second model, of what three nodes cannot show: five nodes with the README's commands, of which one or two have lost their disks.
//!
//! The nodes start, stop and exit in every order. The first call to a node may be late, and clients may write to a cluster that the
//! empty nodes have founded. Running members decide, too.

use std::collections::HashSet;
use std::time::Duration;

use vaultdb_config::{founding_wait, Config};
use vaultdb_consensus::bootstrap::facts::{Answer, Cluster, Directory, Entry, Facts, Listed, Peer, Roster};
use vaultdb_consensus::bootstrap::{decide, Step, WaitReason};
use vaultdb_consensus::identity::Plan;
use vaultdb_consensus::{cluster_id, NodeMode};
use vaultdb_kv::MemberAddr;

use crate::translation::newcomer;

const NODES: [usize; 5] = [0, 1, 2, 3, 4];
/// A peer gives up a silent connection, needs two attempts at a dead address, and pauses after each.
const LATEST_CALL: Duration = Duration::from_secs(8);
const ROUNDS_MAX: usize = 6;
const NOW_MS: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Disk {
    Empty,
    Joining,
    Old,
    Young,
    Withdrawn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    disks: [Disk; 5],
    runs: [bool; 5],
    is_in_young: [bool; 5],
    young_has_writes: bool,
}

struct Model {
    decision: fn(&Facts) -> Step,
    founding_wait: Duration,
    old_id: String,
    young_id: String,
}

impl World {
    fn is_young(&self, node: usize) -> bool {
        matches!(self.disks[node], Disk::Young | Disk::Withdrawn)
    }

    fn old_has_leader(&self) -> bool {
        NODES.into_iter().filter(|node| self.runs[*node] && self.disks[*node] == Disk::Old).count() >= 3
    }

    fn young_has_leader(&self) -> bool {
        let running = NODES.into_iter().filter(|node| self.runs[*node] && self.is_young(*node)).count();
        running > self.is_in_young.iter().filter(|is_member| **is_member).count() / 2
    }

    fn with_run(mut self, node: usize, runs: bool) -> Self {
        self.runs[node] = runs;
        self
    }
}

fn listed(is_member: [bool; 5]) -> Vec<Listed> {
    let list = |node: usize| {
        let name = node.to_string();
        Listed {
            id: node as u64,
            addr: Some(name.clone()),
            name,
            instance: None,
            is_voter: true,
            is_silent: false,
        }
    };
    NODES.into_iter().filter(|node| is_member[*node]).map(list).collect()
}

impl Model {
    fn new(decision: fn(&Facts) -> Step) -> Self {
        let config = Config { advertise_raddr: "node0.example.org:12000".into(), ..Config::default() };
        let [old_id, young_id] = [1, 2].map(|ms| cluster_id::mark_founded(&cluster_id::draw(ms)));
        Self { decision, founding_wait: founding_wait(&config), old_id, young_id }
    }

    fn answer(&self, world: &World, peer: usize) -> Answer {
        let member = |id: &str, has_leader, members| {
            let roster = Some(Roster { own_id: peer as u64, own_addr: MemberAddr::default(), members });
            Answer::Member(Cluster {
                plan: Plan { cluster_id: id.into(), founders: Vec::new() },
                has_leader,
                roster,
            })
        };
        match world.disks[peer] {
            _ if !world.runs[peer] => Answer::Silent(String::new()),
            Disk::Withdrawn => Answer::Silent(String::new()),
            Disk::Empty | Disk::Joining => Answer::Newcomer(newcomer(peer, 1, None, false)),
            Disk::Old => member(&self.old_id, world.old_has_leader(), listed([true; 5])),
            Disk::Young => member(&self.young_id, world.young_has_leader(), listed(world.is_in_young)),
        }
    }

    /// Without `is_called`, the node hears only the peer of its command.
    fn decide(&self, world: &World, me: usize, is_called: bool) -> Step {
        let member =
            |id: &str, members, has_writes| Directory::Founded { cluster_id: id.into(), members, has_writes };
        let directory = match world.disks[me] {
            Disk::Empty => Directory::Empty,
            Disk::Joining => Directory::Joining,
            Disk::Old => member(&self.old_id, listed([true; 5]), true),
            Disk::Young => member(&self.young_id, listed(world.is_in_young), world.young_has_writes),
            Disk::Withdrawn => return Step::Resume,
        };
        let peer = |peer: usize| Peer {
            address: peer.to_string(),
            is_given: peer == 0,
            answer: self.answer(world, peer),
        };
        (self.decision)(&Facts {
            me: newcomer(me, 1, None, false),
            directory,
            mode: NodeMode::Native,
            entry: if me == 0 { Entry::Alone } else { Entry::Join },
            forces: false,
            peers: NODES
                .into_iter()
                .filter(|peer| *peer != me && (is_called || *peer == 0))
                .map(peer)
                .collect(),
            has_waited: true,
            now_ms: NOW_MS,
        })
    }

    fn after_round(&self, mut world: World, me: usize, is_called: bool) -> Result<World, &'static str> {
        match self.decide(&world, me, is_called) {
            Step::StartOver | Step::Withdraw { .. } if world.disks[me] == Disk::Old => {
                return Err("the old cluster yields")
            }
            Step::StartOver if world.young_has_writes => return Err("a founder has dropped its writes"),
            Step::Found if world.old_has_leader() => return Err("a node founds beside its leader"),
            Step::Found => (world.disks[me], world.is_in_young[me]) = (Disk::Young, true),
            Step::Join { cluster_id, .. } if cluster_id == self.old_id => world.disks[me] = Disk::Old,
            Step::Join { .. } => (world.disks[me], world.is_in_young[me]) = (Disk::Young, true),
            Step::StartOver => world.disks[me] = Disk::Joining,
            Step::Withdraw { .. } => world.disks[me] = Disk::Withdrawn,
            Step::Wait(_) if world.disks[me] == Disk::Empty => world.disks[me] = Disk::Joining,
            Step::Refuse(_) => world.runs[me] = false,
            _ => {}
        }
        Ok(world)
    }

    fn successors(&self, world: World) -> Result<Vec<World>, &'static str> {
        let mut all =
            vec![World { young_has_writes: world.young_has_writes || world.young_has_leader(), ..world }];
        for me in NODES {
            all.push(world.with_run(me, !world.runs[me]));
            if !world.runs[me] {
                continue;
            }
            all.push(self.after_round(world, me, true)?);
            // A node that listens decides only at the end of its wait.
            let has_listened = me == 0 && world.disks[me] == Disk::Empty;
            if !has_listened || self.founding_wait < LATEST_CALL {
                all.push(self.after_round(world, me, false)?);
            }
        }
        Ok(all)
    }

    /// A supervisor starts each node again, and the node decides before the next one starts.
    fn check_outcome(&self, mut world: World) -> Result<(), &'static str> {
        for me in NODES.repeat(ROUNDS_MAX) {
            world = self.after_round(world.with_run(me, true), me, true)?;
        }
        if !world.old_has_leader() {
            return Err("the intact members never meet");
        }
        if world.disks.contains(&Disk::Young) {
            return Err("a second cluster serves");
        }
        let has_ended =
            |disk: &Disk| *disk == Disk::Old || (*disk == Disk::Withdrawn && world.young_has_writes);
        world.disks.iter().all(has_ended).then_some(()).ok_or("a node never returns")
    }

    /// Returns the number of states, or the first fault.
    fn explore(&self) -> Result<usize, &'static str> {
        let after_loss = |lost: [usize; 2]| {
            let disks = NODES.map(|node| if lost.contains(&node) { Disk::Empty } else { Disk::Old });
            World { disks, runs: [false; 5], is_in_young: [false; 5], young_has_writes: false }
        };
        let mut open = [[0, 0], [1, 2], [0, 1]].map(after_loss).to_vec();
        let mut seen: HashSet<World> = open.iter().copied().collect();
        while let Some(world) = open.pop() {
            self.check_outcome(world)?;
            open.extend(self.successors(world)?.into_iter().filter(|next| seen.insert(*next)));
        }
        Ok(seen.len())
    }
}

#[test]
fn the_loss_of_a_minority_ends_in_one_cluster() {
    println!("{} states", Model::new(decide).explore().unwrap());
}

/// The next three faults are those of release 0.6.0.
#[test]
fn a_founder_that_stays_once_a_node_has_joined_it_is_found() {
    let model = Model::new(|facts| match &facts.directory {
        Directory::Founded { members, .. } if members.len() > 1 => Step::Resume,
        _ => decide(facts),
    });
    assert_eq!(model.explore(), Err("a second cluster serves"));
}

#[test]
fn a_wait_that_ends_before_the_first_call_is_found() {
    let model = Model { founding_wait: founding_wait(&Config::default()), ..Model::new(decide) };
    assert_eq!(model.explore(), Err("a node founds beside its leader"));
}

#[test]
fn a_member_that_exits_beside_another_cluster_is_found() {
    let model = Model::new(|facts| {
        let Directory::Founded { cluster_id, members, .. } = &facts.directory else {
            return decide(facts);
        };
        let is_own = facts.peers.iter().filter_map(|peer| match &peer.answer {
            Answer::Member(cluster) => Some(cluster.plan.cluster_id == *cluster_id),
            _ => None,
        });
        if members.len() == NODES.len() && is_own.max() == Some(false) {
            return Step::Refuse(WaitReason::NoLeader);
        }
        decide(facts)
    });
    assert_eq!(model.explore(), Err("the intact members never meet"));
}
