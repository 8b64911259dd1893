//! A first node that lost its disk and is started without `-join` returns to its cluster. If it has founded a second one and
//! taken a write there, everybody is told, and no client uses it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use tokio::runtime::Runtime;
use vaultdb_client::Options;

use crate::support::access::{self, Access};
use crate::support::commands::{client, succeeds, variables};
use crate::support::{browser, can_run, eventually, http, vaultdb, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(40);
const OTHER_SECRET: &str = "q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=";
/// For each line, prints the value of a key, or the code of the error.
const PYTHON_READER: &str = "
import os, sys, vaultdb
db = vaultdb.Client(os.environ['VAULTDB_ENDPOINTS'], timeout=3)
for _ in sys.stdin:
    try:
        item = db.get('whose')
        print(item.value.decode() if item else 'absent', flush=True)
    except vaultdb.Error as error:
        print(error.code, flush=True)
";

/// A Rust and a Python client of all nodes, which outlast what happens to them.
struct Readers {
    runtime: Runtime,
    rust: vaultdb_client::Cluster,
    python: Child,
    printed: BufReader<ChildStdout>,
}

impl Readers {
    fn new(cluster: &Cluster) -> Self {
        let endpoints = cluster.ports().into_iter().map(|port| format!("localhost:{port}"));
        let options = Options { timeout: Duration::from_secs(3), ..Options::default() };
        let mut python = Command::new("python3");
        python.args(["-B", "-c", PYTHON_READER]).envs(variables(cluster));
        python.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python"));
        let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self {
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
            rust: vaultdb_client::Cluster::new(endpoints, options).unwrap(),
            printed: BufReader::new(python.stdout.take().unwrap()),
            python,
        }
    }

    fn read(&mut self) -> [String; 2] {
        let rust = match self.runtime.block_on(self.rust.get("whose")) {
            Ok(Some(found)) => String::from_utf8_lossy(&found.value).into_owned(),
            Ok(None) => "absent".to_owned(),
            Err(error) => error.code().unwrap_or("None").to_owned(),
        };
        let mut python = String::new();
        self.python.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        self.printed.read_line(&mut python).unwrap();
        [rust, python.trim().to_owned()]
    }

    /// Until then, they may fail but not read anything else.
    fn wait_for(&mut self, expected: &str) {
        eventually(&format!("both clients read {expected}"), LIMIT, || {
            let read = self.read();
            assert!(!read.iter().any(|read| ["absent", "second"].contains(&read.as_str())), "{read:?}");
            (read == [expected; 2]).then_some(()).ok_or(format!("{read:?}"))
        });
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        // These fail only if the process has already exited.
        let _ = self.python.kill();
        let _ = self.python.wait();
    }
}

fn wait_for_probe(port: u16, path: &str, status: u16) -> String {
    eventually(&format!("{path} answers with {status}"), LIMIT, || {
        let answer = http::send(port, &Request::get(path)).map_err(|failure| failure.to_string())?;
        (answer.status == status).then(|| answer.text()).ok_or(answer.text())
    })
}

fn lose_first_disk(cluster: &mut Cluster) {
    cluster.kill9(0);
    cluster.wipe(0);
    cluster.wait_for_leader_other_than(0);
}

/// The others are down meanwhile, so nobody calls the first node.
fn found_second_cluster(cluster: &mut Cluster) {
    cluster.kill9_all(&[0, 1, 2]);
    cluster.wipe(0);
    cluster.restart(0);
    wait_for_probe(cluster.port(0), "/readyz", 200);
}

fn wait_until_back(cluster: &mut Cluster) {
    assert_eq!(wait_for_probe(cluster.port(0), "/v1/kv/whose", 200), "first");
    cluster.wait_formed();
}

fn keep_cluster_of_first_node(cluster: &mut Cluster) {
    cluster.terminate(0);
    let recover = ["recover", "--force-new-cluster", "--yes", "-id", "node0"];
    assert!(vaultdb().args(recover).arg(&cluster.nodes[0].data).output().unwrap().status.success());
    cluster.restart(0);
}

fn wait_until_second(cluster: &Cluster) -> String {
    let reason = cluster.nodes[0].wait_component("identity", "failed");
    assert!(wait_for_probe(cluster.port(0), "/readyz", 503).contains("second cluster"));
    reason
}

#[test]
fn the_first_node_returns_with_its_usual_command_even_after_it_has_founded_a_cluster() {
    for secure in [false, true] {
        let mut cluster = Cluster::start_plan(&Plan { secure, ..Plan::nodes(3) });
        cluster.must_put(0, "whose", "first");
        lose_first_disk(&mut cluster);
        cluster.nodes[0].env.push(("VAULTDB_FOUNDING_WAIT_MS", "10m".into()));
        cluster.restart(0);
        wait_until_back(&mut cluster);

        cluster.nodes[0].env.pop();
        found_second_cluster(&mut cluster);
        [1, 2].into_iter().for_each(|node| cluster.restart(node));
        wait_until_back(&mut cluster);
    }
}

/// Two of five nodes have lost their disks, and start before the others.
fn found_second_cluster_of_two(cluster: &mut Cluster) {
    cluster.kill9_all(&[0, 1, 2, 3, 4]);
    [0, 1].into_iter().for_each(|node| cluster.wipe(node));
    cluster.restart(0);
    cluster.start_node(1, Some(&cluster.join_flag(0)));
    cluster.wait_members(&["node0".into(), "node1".into()], LIMIT);
}

#[test]
fn a_second_cluster_of_several_nodes_gives_way() {
    let mut cluster = Cluster::start(5);
    cluster.must_put(0, "whose", "first");
    found_second_cluster_of_two(&mut cluster);
    // A single intact member has no leader, and waits for the others.
    cluster.restart(2);
    assert!(cluster.nodes[2].wait_component("identity", "degraded").contains("belongs to cluster"));
    [3, 4].into_iter().for_each(|node| cluster.restart(node));
    wait_until_back(&mut cluster);

    found_second_cluster_of_two(&mut cluster);
    cluster.must_put(0, "whose", "second");
    [2, 3, 4].into_iter().for_each(|node| cluster.restart(node));
    for node in [0, 1] {
        wait_for_probe(cluster.port(node), "/v1/kv/whose", 421);
    }
    assert_eq!(wait_for_probe(cluster.port(2), "/v1/kv/whose", 200), "first");
}

/// The cluster has grown since it was formed, so its founders are a minority.
#[test]
fn founders_that_have_formed_a_second_cluster_give_way() {
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    let peers = [0, 1].map(|node| cluster.join_flag(node)).join(",");
    for node in [0, 1] {
        cluster.nodes[node].flags =
            ["--bootstrap-expect", "2", "--peers", &peers].map(str::to_owned).to_vec();
        cluster.start_node(node, None);
    }
    (2..5).for_each(|node| cluster.start_node(node, Some(&cluster.join_flag(0))));
    cluster.wait_formed();
    cluster.must_put(0, "whose", "first");
    for has_write in [false, true] {
        cluster.kill9_all(&[0, 1, 2, 3, 4]);
        for node in [0, 1] {
            cluster.wipe(node);
            cluster.restart(node);
        }
        cluster.wait_members(&["node0".into(), "node1".into()], LIMIT);
        if has_write {
            cluster.must_put(0, "whose", "second");
        }
        (2..5).for_each(|node| cluster.restart(node));
        if has_write {
            wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
        } else {
            wait_until_back(&mut cluster);
        }
    }
}

/// The volume of the only node is missing for a while, and other nodes join the cluster that it founds meanwhile. Only the operator knows
/// which of the two is meant.
#[test]
fn a_lone_founder_keeps_its_data_if_a_younger_cluster_calls_it() {
    let mut cluster = Cluster::prepare(&Plan::nodes(3));
    cluster.start_node(0, None);
    wait_for_probe(cluster.port(0), "/readyz", 200);
    cluster.must_put(0, "whose", "first");
    cluster.terminate(0);
    let volume = cluster.dir().join("volume");
    fs::rename(&cluster.nodes[0].data, &volume).unwrap();
    cluster.restart(0);
    [1, 2].into_iter().for_each(|node| cluster.start_node(node, Some(&cluster.join_flag(0))));
    cluster.wait_formed();
    lose_first_disk(&mut cluster);
    fs::rename(&volume, &cluster.nodes[0].data).unwrap();
    cluster.restart(0);
    wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
    keep_cluster_of_first_node(&mut cluster);
    assert_eq!(wait_for_probe(cluster.port(0), "/v1/kv/whose", 200), "first");
}

/// Both clusters have the README's names, and a node of the younger one has taken over the ports of a stopped node of the other.
#[test]
fn a_cluster_does_not_give_way_to_one_whose_namesakes_run() {
    let mut older = Cluster::start(3);
    older.kill9(2);
    let mut younger = Cluster::start(3);
    younger.must_put(0, "whose", "younger");
    younger.terminate(2);
    (younger.nodes[2].http, younger.nodes[2].raft) = (older.nodes[2].http, older.nodes[2].raft);
    younger.nodes[2].advertised_raft = older.nodes[2].raft;
    younger.start_node(2, Some(&older.join_flag(0)));
    eventually("the calls have lasted", LIMIT, || {
        let reason = younger.nodes[2].wait_component("identity", "degraded");
        reason.contains("keeps calling").then_some(()).ok_or(reason)
    });
    for node in 0..3 {
        assert_eq!(wait_for_probe(younger.port(node), "/v1/kv/whose", 200), "younger");
    }
}

#[test]
fn an_empty_node_follows_the_leader_that_calls_it_if_its_peer_is_gone() {
    let mut cluster = Cluster::start(3);
    cluster.must_put(0, "whose", "first");
    lose_first_disk(&mut cluster);
    cluster.start_node(0, Some("localhost:1"));
    wait_until_back(&mut cluster);
}

#[test]
fn a_founder_that_a_cluster_without_a_leader_calls_admits_nobody() {
    let mut cluster = Cluster::start(3);
    found_second_cluster(&mut cluster);
    cluster.restart(1);
    wait_until_second(&cluster);
    wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
    let join = cluster.ask(0, &Request::post("/join", r#"{"id": "other", "addr": "localhost:1"}"#));
    assert!(join.status == 409 && join.text().contains("admits nobody"), "{}", join.text());
    cluster.wipe(2);
    cluster.start_node(2, Some(&cluster.join_flag(0)));
    eventually("the empty node says why it waits", LIMIT, || {
        let said = wait_for_probe(cluster.port(2), "/readyz", 503);
        said.contains("admits nobody").then_some(()).ok_or(said)
    });
}

#[test]
fn an_unused_founder_that_has_withdrawn_returns_once_its_cluster_has_a_leader() {
    let mut cluster = Cluster::start(3);
    cluster.must_put(0, "whose", "first");
    found_second_cluster(&mut cluster);
    cluster.restart(1);
    wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
    cluster.restart(2);
    wait_until_back(&mut cluster);
}

#[test]
fn a_node_that_withdraws_ends_its_streams_and_waiting_calls() {
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(3) });
    found_second_cluster(&mut cluster);
    cluster.must_put(0, "job/holder", "");
    let calls = [
        (cluster.port(0), Request::get("/v1/watch?key=a"), "event: progress"),
        (cluster.port(0), Request::get("/v1/kv/a?changed_since=1&timeout=60s"), "second cluster"),
        (cluster.port(0), Request::post("/v1/locks/job?timeout=60s", r#"{"ttl":"1h"}"#), "second cluster"),
        (
            cluster.etcd_port(0),
            Request::post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#),
            "second cluster",
        ),
        (cluster.etcd_port(0), Request::post("/v3/lock/lock", r#"{"name":"am9i"}"#), "second cluster"),
    ];
    let calls = calls.map(|(port, request, expected)| {
        let mut client = http::Client::new(port);
        client.send_only(&request).unwrap();
        (client, expected)
    });
    eventually("both requests wait for the lock", LIMIT, || {
        let state = cluster.ask(0, &Request::get("/v1/locks/job")).json();
        (state["waiting"] == 2).then_some(()).ok_or(state.to_string())
    });
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    for (mut client, expected) in calls {
        let text = client.receive(LIMIT).unwrap().text();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn a_command_does_not_outlast_the_cluster_of_its_lock() {
    let mut cluster = Cluster::start_plan(&Plan::nodes(3));
    found_second_cluster(&mut cluster);
    let mut lock = vaultdb();
    lock.env("VAULTDB_ENDPOINTS", format!("127.0.0.1:{}", cluster.port(0)));
    lock.args(["lock", "job", "--ttl", "1h", "--", "sh", "-c", "echo started; sleep 60"]);
    let mut holder = lock.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(holder.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    let said = String::from_utf8(holder.wait_with_output().unwrap().stderr).unwrap();
    let of_another_cluster = cluster.ask(0, &Request::post("/v1/leases/1234567890abcdef/keepalive", ""));
    assert_eq!(of_another_cluster.code(), "wrong_cluster");
    assert!(said.contains("lost the lock job: its lease has ended"), "{said}");
}

#[test]
fn a_second_cluster_is_reported_until_its_node_joins_again() {
    if !can_run(&["python3"]) {
        return;
    }
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(3) });
    cluster.must_put(0, "whose", "first");
    found_second_cluster(&mut cluster);
    cluster.must_put(0, "whose", "second");
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
    let reason = wait_until_second(&cluster);
    assert!(
        reason.contains(&cluster.status(1).cluster_id().unwrap()) && reason.contains("-join"),
        "{reason}"
    );
    assert!(cluster.nodes[0].log_text().contains(&reason));
    assert!(wait_for_probe(cluster.etcd_port(0), "/health", 503).contains("second cluster"));
    wait_for_probe(cluster.port(0), "/livez", 200);
    assert!(cluster
        .ask(0, &Request::get("/metrics"))
        .text()
        .contains("\nvaultdb_server_is_second_cluster 1\n"));
    let view = cluster.ask(1, &Request::get("/v1/cluster")).json();
    assert_eq!((&view["nodes"][0]["name"], &view["nodes"][0]["reachable"]), (&"node0".into(), &false.into()));

    // It remembers without further calls.
    cluster.kill9_all(&[0, 1, 2]);
    cluster.restart(0);
    wait_until_second(&cluster);
    assert_eq!(
        [cluster.get(0, "whose", "consistency=stale"), cluster.put(0, "k", "v", "")]
            .map(|answer| answer.status),
        [421; 2]
    );
    let range =
        http::send(cluster.etcd_port(0), &Request::post("/v3/kv/range", r#"{"key": "aw=="}"#)).unwrap();
    assert!(range.status == 503 && range.text().contains("second cluster"), "{}", range.text());
    [1, 2].into_iter().for_each(|node| cluster.restart(node));

    Readers::new(&cluster).wait_for("first");
    assert_eq!(succeeds(&mut client(&cluster, &["get", "whose"])).trim_ascii(), b"first");
    let saved = succeeds(client(&cluster, &["backup", "save"]).arg(cluster.dir().join("backup")));
    assert!(String::from_utf8_lossy(&saved).contains("node: node1"));
    let only_second = ["backup", "save", "--from", &cluster.join_flag(0)];
    let saved = succeeds(client(&cluster, &only_second).arg(cluster.dir().join("second")));
    assert!(String::from_utf8_lossy(&saved).contains("node: node0"));

    if let Some(mut browser) = browser::start("the dashboards of two clusters", &[]) {
        for (node, verdict) in
            [(0, "node0 has bootstrapped a second cluster"), (1, "node0 is in another cluster")]
        {
            browser.open(&format!("http://localhost:{}/", cluster.port(node)));
            browser.wait_text("#verdict", verdict);
            crate::external::dashboard::flawless(&mut browser, verdict);
        }
    }

    lose_first_disk(&mut cluster);
    cluster.start_node(0, Some(&cluster.join_flag(1)));
    wait_for_probe(cluster.port(0), "/readyz", 200);
    assert_eq!(cluster.must_get(0, "whose").as_deref(), Some("first"));
}

#[test]
fn a_second_cluster_is_noticed_with_the_same_secret_and_with_another() {
    let mut cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(3) });
    cluster.must_put(0, "whose", "first");
    let token = succeeds(&mut client(&cluster, &["token", "create", "app", "--read-all"]));
    found_second_cluster(&mut cluster);
    // A token is a write, too.
    succeeds(&mut client(&cluster, &["token", "create", "second", "--read-all"]));
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
    // It does not know the token, which must not end the search.
    let mut get = client(&cluster, &["get", "whose"]);
    assert_eq!(succeeds(get.env("VAULTDB_TOKEN", String::from_utf8(token).unwrap())).trim_ascii(), b"first");

    lose_first_disk(&mut cluster);
    fs::write(cluster.dir().join("secret"), OTHER_SECRET).unwrap();
    access::set(cluster.port(0), Access::admin_of(OTHER_SECRET));
    cluster.restart(0);
    assert!(wait_until_second(&cluster).contains("another secret"));
    let view = cluster.ask(1, &Request::get("/v1/cluster")).json();
    assert!(view["nodes"][0]["reason"].as_str().unwrap().contains("another cluster"), "{view}");
    // These callers prove nothing, so they cannot keep a cluster from being used.
    cluster.must_put(0, "whose", "second");
    cluster.nodes[0].wait_component("identity", "degraded");
    wait_for_probe(cluster.port(0), "/readyz", 200);
}

/// The old cluster is silent while the new one is put to use. Clients that knew the old one stay with it.
#[test]
fn a_single_survivor_makes_a_lone_founder_withdraw_and_a_recovery_keeps_its_data() {
    if !can_run(&["python3"]) {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.must_put(0, "whose", "first");
    let mut readers = Readers::new(&cluster);
    readers.wait_for("first");
    found_second_cluster(&mut cluster);
    cluster.must_put(0, "whose", "second");
    readers.wait_for("wrong_cluster");

    cluster.terminate(0);
    cluster.restart(1);
    cluster.restart(0);
    wait_for_probe(cluster.port(0), "/v1/kv/whose", 421);
    wait_until_second(&cluster);
    assert_eq!(cluster.put(0, "whose", "third", "").status, 421);
    cluster.restart(2);
    readers.wait_for("first");

    keep_cluster_of_first_node(&mut cluster);
    assert_eq!(wait_for_probe(cluster.port(0), "/v1/kv/whose", 200), "second");
    cluster.kill9_all(&[1, 2]);
    cluster.nodes[0].wait_component("identity", "healthy");
}

#[test]
fn a_restored_or_recovered_node_is_ready_and_clients_follow_it() {
    if !can_run(&["python3"]) {
        return;
    }
    for command in ["restore", "recover"] {
        let mut cluster = Cluster::start(3);
        cluster.must_put(0, "whose", "first");
        let mut readers = Readers::new(&cluster);
        readers.wait_for("first");
        let backup = cluster.dir().join("backup");
        succeeds(client(&cluster, &["backup", "save"]).arg(&backup));
        cluster.terminate(0);
        let mut offline = vaultdb();
        if command == "restore" {
            cluster.wipe(0);
            offline.arg(command).arg(&backup).arg(format!("-haddr=localhost:{}", cluster.port(0)));
            offline.arg(format!("-raddr=localhost:{}", cluster.nodes[0].raft));
        } else {
            offline.args([command, "--force-new-cluster", "--yes"]);
        }
        let output = offline.args(["-id", "node0"]).arg(&cluster.nodes[0].data).output().unwrap();
        assert!(output.status.success(), "{output:?}");

        cluster.restart(0);
        cluster.nodes[0].wait_component("identity", "degraded");
        wait_for_probe(cluster.port(0), "/readyz", 200);
        cluster.must_put(0, "whose", command);
        cluster.wait_for_leader_other_than(0);
        readers.wait_for("first");
        cluster.kill9_all(&[1, 2]);
        readers.wait_for(command);
    }
}
