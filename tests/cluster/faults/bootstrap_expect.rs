//! Nodes started with `bootstrap_expect` form exactly one cluster, in any order, also if some start late, are killed
//! or lose their disk.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::support::dice::seed;
use crate::support::{eventually, Cluster, Dice, Plan};

const NODES: usize = 5;
/// Maximum pause between the starts of two nodes, in milliseconds.
const DELAY_MS_MAX: u64 = 150;
const FORM_LIMIT: Duration = Duration::from_secs(20);

/// Prepares nodes without starting them. Each has the addresses of all, in random order.
fn prepare(dice: &mut Dice) -> Cluster {
    let mut cluster = Cluster::prepare(&Plan::nodes(NODES));
    let mut peers: Vec<String> = (0..NODES).map(|i| cluster.join_flag(i)).collect();
    for node in &mut cluster.nodes {
        dice.shuffle(&mut peers);
        let flags = ["--bootstrap-expect", &NODES.to_string(), "--peers", &peers.join(",")];
        node.flags = flags.map(str::to_owned).to_vec();
    }
    cluster
}

/// Checks that all nodes have one cluster id and ids 1 to 5 in the order of their names, and accept writes.
fn check(cluster: &mut Cluster) -> String {
    cluster.wait_formed();
    let statuses: Vec<_> = (0..NODES).map(|i| cluster.status(i)).collect();
    let clusters: BTreeSet<String> = statuses.iter().map(|s| s.cluster_id().expect("a cluster")).collect();
    assert_eq!(clusters.len(), 1, "{clusters:?}");
    for (i, status) in statuses.iter().enumerate() {
        assert_eq!(status.member(&format!("node{i}")).expect("a member").id, i as u64 + 1);
    }
    for i in 0..NODES {
        cluster.must_put(i, &format!("k{i}"), "v");
    }
    clusters.into_iter().next().expect("one")
}

#[test]
fn in_any_order_one_cluster() {
    form_in_random_order(6);
}

#[test]
#[ignore = "make release-check: many rounds"]
fn fifty_times_in_any_order_one_cluster() {
    form_in_random_order(50);
}

fn form_in_random_order(rounds: usize) {
    let mut dice = Dice::new(seed());
    for round in 0..rounds {
        let mut cluster = prepare(&mut dice);
        let mut order: Vec<usize> = (0..NODES).collect();
        dice.shuffle(&mut order);
        // In every fifth round, kill one of the first nodes, and perhaps wipe it, before all have started.
        let (victim, wiped) = (order[0], dice.below(2) == 0);
        let killed = round % 5 == 0;
        for (started, i) in order.into_iter().enumerate() {
            cluster.start_node(i, None);
            // Random pauses vary the order of events; nothing is waited for.
            dice.wait(0..DELAY_MS_MAX);
            if killed && started == NODES - 2 {
                cluster.kill9(victim);
                if wiped && cluster.nodes[victim].data.exists() {
                    cluster.wipe(victim);
                }
                cluster.start_node(victim, None);
            }
        }
        check(&mut cluster);
    }
}

/// The proposer is killed while it forms the cluster, with or without losing its disk. The others never form a second
/// one.
#[test]
fn killed_while_forming() {
    let mut dice = Dice::new(7);
    for round in 0..10_u64 {
        let mut cluster = prepare(&mut dice);
        (0..NODES).for_each(|i| cluster.start_node(i, None));
        // Covers the time from before the nodes find each other until after the cluster exists.
        thread::sleep(Duration::from_millis(20 * round));
        let victims = if round % 2 == 0 { vec![0] } else { vec![0, 1] };
        cluster.kill9_all(&victims);
        for victim in &victims {
            cluster.start_node(*victim, None);
        }
        check(&mut cluster);
    }
}

/// A node that lost its disk joins the existing cluster. If it reaches no member, it does not form a new one.
#[test]
fn a_wiped_node_founds_no_second_cluster() {
    let mut dice = Dice::new(11);
    let mut cluster = prepare(&mut dice);
    (0..NODES).for_each(|i| cluster.start_node(i, None));
    let id = check(&mut cluster);
    cluster.kill9_all(&[0, 1, 2, 3, 4]);
    cluster.wipe(0);
    let logged_before = cluster.nodes[0].log_text().len();
    cluster.start_node(0, None);
    eventually("the wiped node waits for the others", FORM_LIMIT, || {
        match cluster.nodes[0].log_text()[logged_before..]
            .contains("waiting to form a cluster: found 1 of 5 nodes")
        {
            true => Ok(()),
            false => Err("it does not say so".into()),
        }
    });
    assert_eq!(cluster.status(0).cluster_id(), None, "it made a cluster of its own");
    (1..NODES).for_each(|i| cluster.start_node(i, None));
    cluster.wait_formed();
    let status = cluster.status(0);
    assert_eq!(status.cluster_id(), Some(id));
    assert!(status.id() > Some(NODES as u64), "a wiped node never votes under its old id: {:?}", status.id());
    assert_eq!(cluster.must_get(0, "k3").as_deref(), Some("v"));
}
