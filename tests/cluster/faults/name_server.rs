//! Nodes that know each other by name, while names cannot be looked up or lead to old addresses.
//!
//! Each node has a mount namespace in which a file of the test is `/etc/hosts`, and the only source of names.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::cluster::FORM_LIMIT;
use crate::support::{eventually, ports, skip, Cluster, Plan, Request};

const NAMESPACE: [&str; 2] = ["--map-root-user", "--mount"];
const MOUNT_AND_RUN: &str =
    r#"mount --bind "$1" /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && shift && exec "$@""#;
/// The files that may stand for `/etc/hosts`. Lookups in the second one never end: it is a pipe without a writer.
const HOSTS: &str = "hosts";
const HANGING: &str = "hanging";

fn first_ip(node: usize) -> String {
    format!("127.0.0.{}", 10 + node)
}

/// Three nodes that are ready; `None` if this machine does not allow it.
fn named_cluster() -> Option<Cluster> {
    let mut cluster = Cluster::prepare(&Plan::nodes(3));
    let dir = cluster.dir();
    let hosts: String = (0..3).map(|i| format!("{} node{i}.test\n", first_ip(i))).collect();
    fs::write(dir.join(HOSTS), hosts).unwrap();
    fs::write(dir.join("nsswitch.conf"), "hosts: files\n").unwrap();
    assert!(Command::new("mkfifo").arg(dir.join(HANGING)).status().unwrap().success());
    if !with_hosts(&cluster, HOSTS).arg("true").status().is_ok_and(|status| status.success()) {
        skip("name server", "unshare cannot replace /etc/hosts here");
        return None;
    }
    (0..3).for_each(|i| start(&mut cluster, i, &first_ip(i), HOSTS));
    cluster.wait_formed();
    (0..3).for_each(|i| wait_ready(&cluster, i));
    Some(cluster)
}

fn with_hosts(cluster: &Cluster, hosts: &str) -> Command {
    let mut command = Command::new("unshare");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.current_dir(cluster.dir()).stdin(Stdio::null());
    command.args(NAMESPACE).args(["sh", "-c", MOUNT_AND_RUN, "sh", hosts]);
    command
}

fn start(cluster: &mut Cluster, i: usize, ip: &str, hosts: &str) {
    let mut command = with_hosts(cluster, hosts);
    let peers: Vec<_> = cluster.ports().iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let node = &mut cluster.nodes[i];
    command.arg(&node.binary).args(["-id", &node.name, "--insecure", "-haddr", &peers[i]]);
    command.args(["-raddr", &format!("{ip}:{}", node.raft)]);
    command.args(["--advertise-raddr", &format!("{}.test:{}", node.name, node.advertised_raft)]);
    command.args(["--bootstrap-expect", "3", "--peers", &peers.join(",")]).arg(&node.data);
    node.spawn(&mut command);
}

/// Waits until the list of checks is as wanted. No start may look like a failure meanwhile.
fn wait_checks(cluster: &Cluster, i: usize, is_wanted: impl Fn(&str) -> bool) {
    eventually(&format!("the checks of node{i}"), FORM_LIMIT, || {
        let request = Request::get("/readyz?verbose&timeout=50ms");
        let checks = cluster.send(i, &request).map_err(|failure| failure.to_string())?.text();
        assert!(!checks.contains("store failed"), "{checks}");
        is_wanted(&checks).then_some(()).ok_or(checks)
    });
}

fn wait_ready(cluster: &Cluster, i: usize) {
    wait_checks(cluster, i, |checks| checks.starts_with("[+]") && !checks.contains("[-]"));
}

fn wait_saved(cluster: &Cluster, i: usize, ip: &str) {
    eventually(&format!("node{i} has saved {ip}"), Duration::from_secs(20), || {
        let saved = fs::read_to_string(cluster.nodes[i].data.join("addresses.json")).unwrap_or_default();
        saved.contains(ip).then_some(()).ok_or(saved)
    });
}

#[test]
fn a_leader_is_elected_without_the_name_server() {
    let Some(mut cluster) = named_cluster() else { return };
    fs::write(cluster.dir().join(HOSTS), "").unwrap();
    let old = cluster.leader();
    cluster.kill9(old);
    let new = cluster.wait_for_leader_other_than(old);
    cluster.must_put(new, "k", "v");
}

#[test]
fn a_cluster_restarts_while_lookups_hang() {
    let Some(mut cluster) = named_cluster() else { return };
    for (i, peer) in [(0, 1), (0, 2), (1, 0), (1, 2)] {
        wait_saved(&cluster, i, &first_ip(peer));
    }
    cluster.kill9_all(&[0, 1, 2]);
    // This one learns the addresses of the others from their calls.
    fs::write(cluster.nodes[2].data.join("addresses.json"), "{").unwrap();
    (0..3).for_each(|i| start(&mut cluster, i, &first_ip(i), HANGING));
    (0..3).for_each(|i| wait_ready(&cluster, i));
    cluster.must_put(2, "k", "v");
}

/// Like two new pods, whose names did not exist yet when they looked each other up.
#[test]
fn two_nodes_without_names_find_each_other_through_a_third() {
    let Some(mut cluster) = named_cluster() else { return };
    cluster.kill9_all(&[1, 2]);
    fs::write(cluster.dir().join(HOSTS), format!("{} node0.test\n", first_ip(0))).unwrap();
    for i in [1, 2] {
        fs::write(cluster.nodes[i].data.join("addresses.json"), "").unwrap();
        start(&mut cluster, i, &first_ip(i), HOSTS);
    }
    wait_saved(&cluster, 1, &first_ip(2));
    wait_saved(&cluster, 2, &first_ip(1));
    cluster.kill9(0);
    let leader = cluster.wait_for_leader_other_than(0);
    cluster.must_put(leader, "k", "v");
}

/// Like pods in a rolling upgrade. In the end, no name leads to a node.
#[test]
fn nodes_move_while_their_names_keep_the_old_addresses() {
    let Some(mut cluster) = named_cluster() else { return };
    for i in 0..3 {
        let ip = format!("127.0.0.{}", 20 + i);
        cluster.terminate(i);
        start(&mut cluster, i, &ip, HOSTS);
        wait_ready(&cluster, i);
        cluster.must_put(i, "k", &ip);
        assert_eq!(cluster.must_get(i, "k").as_ref(), Some(&ip));
        (0..3).filter(|peer| *peer != i).for_each(|peer| wait_saved(&cluster, peer, &ip));
    }
}

#[test]
fn a_node_that_its_peers_cannot_reach_is_not_ready() {
    let mut cluster = Cluster::start(3);
    let follower = (cluster.leader() + 1) % 3;
    cluster.terminate(follower);
    cluster.nodes[follower].raft = ports::free();
    cluster.restart(follower);
    wait_checks(&cluster, follower, |checks| checks.contains("[-]reachable"));
    assert_eq!(cluster.ask(follower, &Request::get("/readyz?timeout=200ms")).status, 503);

    cluster.terminate(follower);
    cluster.nodes[follower].raft = cluster.nodes[follower].advertised_raft;
    cluster.restart(follower);
    wait_ready(&cluster, follower);
}
