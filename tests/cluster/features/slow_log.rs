//! The log of slow requests names the stage that held a request up, on both ports, and shows no value.

use std::thread;

use serde_json::{json, Value};

use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, input, succeeds};
use crate::support::{eventually, Client, Cluster, Plan, Request};

fn start(nodes: usize, threshold: &str) -> Cluster {
    let mut plan =
        Plan { etcd: true, flags: vec!["--enable-fault-injection".into()], ..Plan::without_elections(nodes) };
    plan.env.push(("VAULTDB_SLOW_REQUEST_MS", threshold.into()));
    Cluster::start_plan(&plan)
}

fn entries(cluster: &Cluster) -> Vec<Value> {
    let output = client(cluster, &["top", "--slow", "--output", "json"]).output().unwrap();
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    answer["requests"].as_array().unwrap().clone()
}

/// Repeats `act` until an entry for these keys has that stage first. The limit on lines may have left out an earlier one.
fn expect_stage(cluster: &Cluster, keys: &str, stage: &str, act: impl Fn()) -> Value {
    eventually(&format!("{keys} waits for {stage}"), FORM_LIMIT, || {
        act();
        let all = entries(cluster);
        let found = all.iter().find(|entry| entry["keys"] == keys && entry["stages"][0]["stage"] == stage);
        found.cloned().ok_or(json!(all).to_string())
    })
}

fn delay_fsync(cluster: &Cluster, nodes: &[usize], delay: &str) {
    for node in cluster.running() {
        cluster.ask(node, &Request::delete("/v1/faults"));
        if nodes.contains(&node) {
            cluster.inject(node, &json!({"kind": "fsync_delay", "delay": delay, "duration": "5m"}));
        }
    }
}

#[test]
fn a_slow_disk_slow_followers_and_a_flood_are_told_apart() {
    let mut cluster = start(3, "300ms");
    let leader = cluster.leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let put = |node, key: &str| drop(cluster.put(node, key, "the-value", ""));

    delay_fsync(&cluster, &followers, "400ms");
    let entry = expect_stage(&cluster, "\"a\"", "followers", || put(leader, "a"));
    assert_eq!((&entry["operation"], &entry["received_bytes"]), (&json!("PUT /v1/kv/{key}"), &json!(9)));
    expect_stage(&cluster, "\"b\"", "leader", || put(followers[0], "b"));

    // Two healthy followers would commit without the leader's disk.
    cluster.kill9(followers[1]);
    delay_fsync(&cluster, &[leader], "400ms");
    let over_etcd = Request::post("/v3/kv/put", r#"{"key": "Yw==", "value": "dGhlLXZhbHVl"}"#);
    let entry = expect_stage(&cluster, "\"c\"", "fsync", || {
        drop(Client::new(cluster.etcd_port(leader)).send(&over_etcd))
    });
    assert_eq!(entry["operation"], "etcd Put");

    delay_fsync(&cluster, &[leader], "50ms");
    let large = "x".repeat(1 << 20);
    expect_stage(&cluster, "\"flood\"", "queue", || {
        thread::scope(|scope| {
            (0..48).for_each(|_| drop(scope.spawn(|| cluster.put(leader, "flood", &large, ""))))
        });
    });
    let log = cluster.nodes[leader].log_text();
    assert!(
        log.contains("slow request: ") && !log.contains("the-value") && !log.contains("dGhlLXZhbHVl"),
        "{log}"
    );
}

#[test]
fn an_election_is_a_wait_for_the_leader_also_on_the_node_that_wins_it() {
    let mut plan = Plan { etcd: true, ..Plan::nodes(3) };
    plan.env.push(("VAULTDB_SLOW_REQUEST_MS", "100ms".into()));
    let mut cluster = Cluster::start_plan(&plan);
    let leader = cluster.leader();
    let (winner, loser) = ((leader + 1) % 3, (leader + 2) % 3);
    // Only the winner gets this write, so the other follower cannot be elected.
    cluster.kill9(loser);
    let (http, etcd) = (cluster.nodes[winner].http, cluster.etcd_port(winner));
    let grant = Request::post("/v3/lease/grant", r#"{"ID": 7, "TTL": 600}"#);
    assert_eq!(Client::new(cluster.etcd_port(leader)).send(&grant).unwrap().status, 200);
    cluster.kill9(leader);
    // A write that goes out on the old connection fails at once, with an unknown outcome.
    eventually("the winner has lost the connection", FORM_LIMIT, || {
        let log = cluster.nodes[winner].log_text();
        log.contains(&format!("cannot connect to node{leader}")).then_some(()).ok_or(log)
    });
    let requests = [
        (http, Request::put("/v1/kv/a", "")),
        (http, Request::get("/v1/kv/a")),
        (etcd, Request::post("/v3/lease/keepalive", r#"{"ID": 7}"#)),
    ];
    let waiting =
        requests.map(|(port, request)| thread::spawn(move || drop(Client::new(port).send(&request))));
    cluster.restart(loser);
    waiting.into_iter().for_each(|request| request.join().unwrap());
    for operation in ["PUT /v1/kv/{key}", "GET /v1/kv/{key}", "etcd LeaseKeepAlive"] {
        let entry = eventually(operation, FORM_LIMIT, || {
            entries(&cluster)
                .into_iter()
                .find(|entry| entry["operation"] == operation)
                .ok_or("no entry".into())
        });
        assert_eq!(entry["stages"][0]["stage"], "leader", "{entry}");
    }
}

#[test]
fn a_large_range_is_slow_to_read_but_a_wait_that_was_asked_for_is_not_slow() {
    let mut cluster = start(1, "5ms");
    let revision = cluster.must_put(0, "quiet", "");
    cluster.get(0, "quiet", &format!("changed_since={revision}&timeout=100ms"));
    cluster.get(0, "quiet", "min_revision=99&timeout=100ms");
    let has_waited = |entry: &&Value| entry["operation"] == "GET /v1/kv/{key}";
    assert_eq!(entries(&cluster).iter().find(has_waited), None);

    let keys = String::from_iter((0..50_000).map(|number| format!("größe/{number},v\n")));
    succeeds(client(&cluster, &["import", "--format", "csv"]).stdin(input(keys)));
    expect_stage(&cluster, "\"größe/\"*", "reading", || {
        drop(client(&cluster, &["grep", "hidden-text", "größe/"]).output())
    });
    assert!(!cluster.nodes[0].log_text().contains("hidden-text"));

    // A fast processor reads the next page within 5 ms, so its timeout and the threshold must be well below that.
    cluster.nodes[0].terminate();
    cluster.nodes[0].env.push(("VAULTDB_SLOW_REQUEST_MS", "1ms".into()));
    cluster.restart(0);
    cluster.wait_formed();
    // The entry must not blame the confirmation of the read.
    let hasty = Request::get("/v1/kv?prefix=gr&limit=10000&timeout=2ms");
    let entry = expect_stage(&cluster, "\"gr\"*", "reading", || drop(cluster.send(0, &hasty)));
    assert_eq!(entry["status"], 503, "{entry}");
}
