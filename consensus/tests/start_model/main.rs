//! Runs the real decision of a start in a model of three nodes, and checks its four rules in every state that they can reach.
//!
//! The nodes begin with every combination of directories and settings. They take their steps in every order. Any answer may be lost
//! or lack its leader, any node may restart, and one may lose its disk. One node at a time may act on an answer of any age.
//!
//! A second model has five nodes, of which two lose their disks, while messages arrive late and nodes restart. The tests also check that
//! every allowed start completes.

#![allow(clippy::unwrap_used)]

mod minority;
mod translation;
mod world;

use std::collections::HashSet;

use vaultdb_consensus::bootstrap::facts::{Answer, Facts};
use vaultdb_consensus::bootstrap::{decide, Proposal, Step, WaitReason};

use translation::Decider;
use world::{Data, Disk, Entry, Kind, Node, World, NODES, OLD};

/// No start needs more turns of each node.
const ROUNDS_MAX: usize = 12;

fn first_nodes(is_etcd: bool) -> Vec<Node> {
    let with = |disk, entry| Node { disk, entry, ..Node::default() };
    let foreign = |data| Node { data: Some(data), ..with(Disk::Empty, Entry::Form) };
    let member = with(Disk::Member(OLD), Entry::Form);
    let mut nodes = vec![member, with(Disk::Damaged, Entry::Form)];
    for entry in [Entry::Alone, Entry::Join, Entry::Form] {
        nodes.extend([with(Disk::Empty, entry), with(Disk::Joining, entry)]);
    }
    if is_etcd {
        nodes.extend(
            [Data::Older, Data::Newer, Data::Snapshot, Data::OtherSnapshot, Data::Split].map(foreign),
        );
        nodes.extend(
            [member, foreign(Data::Older), Node::default()].map(|node| Node { forces: true, ..node }),
        );
    } else {
        nodes.push(with(Disk::Empty, Entry::Restore));
    }
    nodes
}

fn first_worlds() -> Vec<World> {
    let mut worlds = Vec::new();
    for is_etcd in [false, true] {
        let kinds = first_nodes(is_etcd);
        for number in 0..kinds.len().pow(3) {
            let nodes = [0, 1, 2].map(|place| kinds[number / kinds.len().pow(place) % kinds.len()]);
            let is_old = |node: &Node| matches!(node.disk, Disk::Member(_) | Disk::Damaged);
            worlds.push(World {
                must_complete: must_complete(is_etcd, &nodes),
                ..World::new(is_etcd, nodes, 3)
            });
            // The last node is a stranger to the old cluster.
            if nodes.iter().any(is_old) && !is_old(&nodes[2]) {
                worlds.push(World::new(is_etcd, nodes, 2));
            }
        }
    }
    worlds
}

/// The starts that need no operator. Waiting for ever would also keep the rules.
fn must_complete(is_etcd: bool, nodes: &[Node; 3]) -> bool {
    let count = |is_counted: &dyn Fn(&Node) -> bool| nodes.iter().filter(|node| is_counted(node)).count();
    let is_empty = |node: &Node| matches!(node.disk, Disk::Empty | Disk::Joining) && node.data.is_none();
    let empty_with = |entries: &[Entry]| count(&|node| is_empty(node) && entries.contains(&node.entry));
    let with = |data| count(&|node| node.data == Some(data));
    let (empty, of_etcd) = (count(&is_empty), with(Data::Older) + with(Data::Newer));

    let heals = count(&|node| node.disk == Disk::Member(OLD)) >= 2 && count(&|node| node.data.is_some()) == 0;
    let forms = empty_with(&[Entry::Form, Entry::Restore]) == 3;
    let grows = !is_etcd && nodes.contains(&Node::default()) && empty_with(&[Entry::Join]) == 2;
    let takes_over = of_etcd >= 2 && of_etcd + empty == 3;
    let restores = empty < 3 && with(Data::Snapshot) + empty == 3;
    (heals || forms || grows || takes_over || restores) && count(&|node| node.forces && !is_empty(node)) == 0
}

fn broken_rule(world: &World) -> Option<&'static str> {
    let has_yielded = |node: &Node| match (node.data, node.disk) {
        (Some(data), Disk::Member(id)) => !world.cluster(id).kind.contains(data),
        _ => false,
    };
    if world.nodes.iter().any(has_yielded) {
        return Some("foreign data have yielded");
    }
    for node in &world.nodes {
        let Disk::Member(id) = node.disk else { continue };
        let cluster = world.cluster(id);
        if node.was_called && cluster.is_lone() && !cluster.has_withdrawn {
            return Some("a second cluster serves");
        }
        if world.is_etcd && cluster.has_grown {
            return Some("a node has admitted itself");
        }
        let is_for_three = matches!(cluster.kind, Kind::Restored { is_for_three: true, .. });
        if is_for_three && world.has_leader(id) && world.holders(id) < 2 {
            return Some("a minority can acknowledge writes");
        }
    }
    let abandoned = |id: usize| {
        world.clusters[id].is_some_and(|cluster| cluster.has_writes && world.holders(id as u8) == 0)
    };
    if (0..world.clusters.len()).any(abandoned) {
        return Some("a founder has dropped its writes");
    }
    let plans: Vec<_> = world.clusters.iter().flatten().filter_map(|cluster| cluster.plan).collect();
    (plans.iter().collect::<HashSet<_>>().len() < plans.len())
        .then_some("the same nodes have begun two plans")
}

/// Whether all nodes end in one cluster with a leader, once all run and answer.
fn completes(mut world: World, decider: &mut Decider) -> bool {
    for _ in 0..ROUNDS_MAX {
        if let Disk::Member(id) = world.nodes[0].disk
            && world.holders(id) == 3
        {
            return true;
        }
        for node in NODES {
            world = world.after_calm_turn(node, decider);
        }
    }
    false
}

/// Returns the number of states, or the first fault with its state.
fn explore(decision: fn(&Facts) -> Step) -> Result<usize, (&'static str, Box<World>)> {
    let mut decider = Decider::new(decision);
    let mut open = first_worlds();
    // Those with a duty come first, so that a planted bug is found soon.
    open.sort_by_key(|world| world.must_complete);
    let mut seen: HashSet<World> = open.iter().copied().collect();
    while let Some(world) = open.pop() {
        if let Some(rule) = broken_rule(&world) {
            return Err((rule, world.into()));
        }
        if world.must_complete && !completes(world, &mut decider) {
            return Err(("a start never completes", world.into()));
        }
        open.extend(world.successors(&mut decider).into_iter().filter(|next| seen.insert(*next)));
    }
    Ok(seen.len())
}

#[test]
fn every_state_keeps_the_rules_and_every_allowed_start_completes() {
    println!("{} states from {} beginnings", explore(decide).unwrap(), first_worlds().len());
}

fn fault_of(decision: fn(&Facts) -> Step) -> &'static str {
    explore(decision).unwrap_err().0
}

/// Joins the old cluster, as if the node had no reason not to.
fn join_anyway(facts: &Facts) -> Option<Step> {
    facts.peers.iter().find_map(|peer| match &peer.answer {
        Answer::Member(cluster) if cluster.plan.cluster_id == OLD.to_string() => {
            Some(Step::Join { cluster_id: cluster.plan.cluster_id.clone(), through: peer.address.clone() })
        }
        _ => None,
    })
}

#[test]
fn a_founder_that_ignores_its_cluster_is_found() {
    let fault = fault_of(|facts| match decide(facts) {
        Step::Withdraw { .. } => Step::Resume,
        step => step,
    });
    assert_eq!(fault, "a second cluster serves");
}

#[test]
fn a_founder_that_starts_over_after_a_write_is_found() {
    let fault = fault_of(|facts| match decide(facts) {
        Step::Withdraw { .. } => Step::StartOver,
        step => step,
    });
    assert_eq!(fault, "a founder has dropped its writes");
}

#[test]
fn foreign_data_that_yield_are_found() {
    let fault = fault_of(|facts| match decide(facts) {
        step @ Step::Wait(WaitReason::OtherData) if facts.me.has_data() => join_anyway(facts).unwrap_or(step),
        step => step,
    });
    assert_eq!(fault, "foreign data have yielded");
}

#[test]
fn a_stranger_that_joins_is_found() {
    let fault = fault_of(|facts| match decide(facts) {
        step @ Step::Refuse(WaitReason::NotAdded) => join_anyway(facts).unwrap_or(step),
        step => step,
    });
    assert_eq!(fault, "a node has admitted itself");
}

#[test]
fn a_restore_with_one_voter_is_found() {
    let fault = fault_of(|facts| match decide(facts) {
        Step::Propose(proposal) if facts.me.restores => {
            Step::Propose(Proposal { voters: vec![facts.me.clone()], ..proposal })
        }
        step => step,
    });
    assert_eq!(fault, "a minority can acknowledge writes");
}

#[test]
fn a_node_that_waits_for_ever_is_found() {
    let fault = fault_of(|facts| match decide(facts) {
        Step::Copy { .. } => Step::Wait(WaitReason::NoLeader),
        step => step,
    });
    assert_eq!(fault, "a start never completes");
}
