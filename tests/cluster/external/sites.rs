//! Both layouts of docs/operate/sites.md survive the loss of a site.

use std::time::Duration;

use serde_json::Value;

use crate::support::page::{can_walk, section, walk};
use crate::support::{eventually, Cluster, Load, LoadPlan, Plan};

const PAGE: &str = "docs/operate/sites.md";
/// Includes the backoff of the priorities.
const LIMIT: Duration = Duration::from_secs(60);

/// As on the page: the name, the nodes and their further flags.
const ZONES: [(&str, &[usize], &[&str]); 3] =
    [("east", &[0, 1], &["--leader-priority=1"]), ("west", &[2, 3], &[]), ("cloud", &[4], &["--tiebreaker"])];

/// Waits until the node knows all zones, and says that the cluster would survive the loss of exactly these.
fn wait_survivable(cluster: &Cluster, node: usize, expected: &[&str]) {
    eventually(&format!("node{node} says that {expected:?} may be lost"), LIMIT, || {
        let status = cluster.nodes[node].status()?;
        let zones = status.0["zones"].as_array().cloned().unwrap_or_default();
        let voters: Vec<&Value> = zones.iter().map(|zone| &zone["voters"]).collect();
        let survivable = zones.iter().filter(|zone| zone["survives_loss"] == true).map(|zone| &zone["name"]);
        match voters == [1, 2, 2] && survivable.eq(expected) {
            true => Ok(()),
            false => Err(format!("{zones:?}")),
        }
    });
}

fn wait_for_leader_in(cluster: &Cluster, nodes: &[usize]) {
    eventually(&format!("one of the nodes {nodes:?} leads"), LIMIT, || match cluster.leader() {
        leader if nodes.contains(&leader) => Ok(()),
        leader => Err(format!("node{leader} leads")),
    });
}

#[test]
fn two_sites_and_a_tiebreaker_survive_the_loss_of_each() {
    if !can_walk() {
        return;
    }
    let env = vec![("VAULTDB_LEADER_PRIORITY_DELAY_MS", "1s".to_owned())];
    let mut cluster = Cluster::prepare(&Plan { env, ..Plan::nodes(5) });
    walk(&mut cluster, &section(PAGE, "Start the nodes"));
    cluster.wait_formed();
    // A node learns a zone only from nodes that run, so none is killed before all know the layout.
    for node in 0..5 {
        wait_survivable(&cluster, node, &["cloud", "east", "west"]);
    }
    walk(&mut cluster, &section(PAGE, "Check the layout"));

    let ports = cluster.ports()[..4].to_vec();
    let load = Load::start(&ports, &LoadPlan::new("sites", 2));
    for (zone, nodes, flags) in ZONES {
        wait_for_leader_in(&cluster, &[0, 1]);
        cluster.kill9_all(nodes);
        wait_for_leader_in(&cluster, if zone == "east" { &[2, 3] } else { &[0, 1] });
        load.wait_acked(50, LIMIT);
        wait_survivable(&cluster, cluster.running()[0], &[zone]);
        for node in nodes {
            let flags = flags.iter().map(|flag| (*flag).to_owned());
            cluster.nodes[*node].flags = flags.chain([format!("--zone={zone}")]).collect();
            cluster.restart(*node);
        }
        cluster.wait_formed();
    }
    load.stop().verify(&ports);

    // There is nobody to ask.
    cluster.kill9_all(&[0, 1, 2, 3, 4]);
    cluster.restart(2);
    wait_survivable(&cluster, 2, &[]);
}

#[test]
fn a_standby_takes_over_and_hands_back() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::prepare(&Plan { etcd: true, ..Plan::nodes(2) });
    for title in ["Start the standby", "Fail over", "The way back"] {
        let text = section(PAGE, title)
            .replace("localhost:2381", "SECOND_SITE")
            .replace("localhost:2379", &format!("localhost:{}", cluster.etcd_port(0)))
            .replace("SECOND_SITE", &format!("localhost:{}", cluster.etcd_port(1)));
        walk(&mut cluster, &text);
    }
    cluster.must_put(0, "color", "red");
}
