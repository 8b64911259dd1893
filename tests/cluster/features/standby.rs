//! A cluster that follows another VaultDB: it never answers with old data, survives faults, and replaces its source.

use std::time::Duration;

use serde_json::{json, Value};

use crate::core::backup::restore;
use crate::support::commands::{client, fails, output_of};
use crate::support::{eventually, Cluster, Links, Load, LoadPlan, Plan, Request, Response};

const LIMIT: Duration = Duration::from_secs(30);

fn first_cluster() -> Cluster {
    Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(1) })
}

fn further_cluster(nodes: usize) -> Cluster {
    Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(nodes) })
}

fn post(cluster: &Cluster, node: usize, target: &str, body: &Value) -> Response {
    cluster.ask(node, &Request::post(target, body.to_string()))
}

#[track_caller]
fn ok(answer: &Response) -> Value {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

fn start(standby: &Cluster, node: usize, source_port: u16) -> Response {
    post(standby, node, "/v1/follow", &json!({ "from": [format!("http://127.0.0.1:{source_port}")] }))
}

fn wait_status(standby: &Cluster, node: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(what, LIMIT, || {
        let status = standby.nodes[node].status()?.0["follow"].take();
        holds(&status).then(|| status.clone()).ok_or(status.to_string())
    })
}

fn wait_revision(standby: &Cluster, revision: u64) {
    for node in standby.running() {
        wait_status(standby, node, "the standby has caught up", |status| {
            status["phase"] == "following"
                && status["problem"].is_null()
                && status["revision"].as_u64() >= Some(revision)
        });
    }
}

fn follow(standby: &Cluster, node: usize, source_port: u16) {
    ok(&start(standby, node, source_port));
    wait_revision(standby, 1);
}

/// Without their times, which are those of each cluster.
fn events(cluster: &Cluster, node: usize, since: u64, until: u64) -> Vec<Value> {
    let answer = cluster.ask(node, &Request::get(format!("/v1/watch?since={since}&until={until}")));
    let text = answer.text();
    assert!(
        answer.status == 200 && !text.contains("event: compacted") && !text.contains("event: error"),
        "{text}"
    );
    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
    let mut events: Vec<Value> = data.map(|data| serde_json::from_str(data).unwrap()).collect();
    events.retain_mut(|event| event.as_object_mut().unwrap().remove("time_ms").is_some());
    assert!(!events.is_empty(), "{text}");
    events
}

fn lock(cluster: &Cluster) -> Value {
    ok(&post(cluster, 0, "/v1/locks/job", &json!({ "ttl": "10m" })))
}

fn unlock(cluster: &Cluster, lock: &Value) {
    ok(&cluster.ask(0, &Request::delete(format!("/v1/locks/job?lease={}", lock["lease"].as_str().unwrap()))));
}

#[test]
fn a_standby_that_is_promoted_by_force_has_a_prefix_of_the_history_and_higher_fences() {
    let (mut source, standby) = (first_cluster(), further_cluster(1));
    let copied = source.must_put(0, "copied", "1");
    follow(&standby, 0, source.etcd_port(0));
    let held = lock(&source);
    let load = Load::start(&source.ports(), &LoadPlan::new("load/", 4));
    wait_revision(&standby, copied + 200);
    source.kill9(0);
    drop(load.stop());

    let status = wait_status(&standby, 0, "the source is lost", |status| status["problem"].is_string());
    let seen = status["revision"].as_u64().unwrap();
    let followed_events = events(&standby, 0, copied, seen);
    assert_eq!(standby.get(0, "copied", "").code(), "source_unavailable");
    assert_eq!(standby.ask(0, &Request::get("/readyz")).status, 200);
    assert_eq!(post(&standby, 0, "/v1/follow/promote", &json!({})).code(), "bad_source");
    let promotion = ok(&post(&standby, 0, "/v1/follow/promote", &json!({ "force": true })));

    source.restart(0);
    source.wait_formed();
    assert_eq!(followed_events, events(&source, 0, copied, seen));
    let at_promotion = format!("linearizable&revision={}", promotion["followed_revision"]);
    assert_eq!(standby.list(0, "linearizable").1, source.list(0, &at_promotion).1);

    // The old site goes on, unaware of the promotion.
    unlock(&source, &held);
    let old_fence = lock(&source)["fence"].as_u64();
    wait_status(&standby, 0, "its writes are reported", |status| status["problem"].is_string());
    assert_ne!(
        post(&standby, 0, "/v1/locks/job?timeout=100ms", &json!({ "ttl": "10m" })).status,
        200,
        "still held"
    );
    unlock(&standby, &held);
    assert!(lock(&standby)["fence"].as_u64() > old_fence && old_fence > held["fence"].as_u64());
}

#[test]
fn the_lease_of_a_write_begins_and_ends_with_its_key_along_a_chain_of_standbys() {
    let (source, mut middle, last) = (first_cluster(), further_cluster(1), further_cluster(1));
    source.must_put(0, "copied", "1");
    follow(&middle, 0, source.etcd_port(0));
    follow(&last, 0, middle.etcd_port(0));
    // The second write ends the first lease while the standby cannot ask for it.
    middle.pause(0);
    let [_, second] = [(); 2].map(|()| ok(&source.put(0, "session", "cart", "ttl=1h")));
    middle.resume(0);
    wait_revision(&last, second["revision"].as_u64().unwrap());
    for standby in [&middle, &last] {
        let metrics = standby.ask(0, &Request::get("/metrics")).text();
        assert!(metrics.contains("\nvaultdb_leases 1\n"), "{metrics}");
        let lease =
            ok(&standby.ask(0, &Request::get(format!("/v1/leases/{}", second["lease"].as_str().unwrap()))));
        assert_eq!(lease["ttl_ms"], 3_600_000);
    }
}

/// Writes to the source, and reads that at once from each node of the standby.
fn assert_never_stale(source: &Cluster, standby: &Cluster) {
    for node in standby.running().into_iter().cycle().take(30) {
        let revision = source.must_put(0, "fresh", "1");
        let read = standby.get(node, "fresh", "timeout=10s");
        assert_eq!(read.header("etag"), Some(&*format!("\"{revision}\"")), "{}", read.text());
        // A revision without events.
        assert_eq!(source.delete(0, "absent", "").status, 200);
        assert!(standby.list(node, "linearizable").0 > revision);
    }
}

#[test]
fn following_survives_a_cut_network_and_the_loss_of_its_leader() {
    let (source, mut standby, links) = (first_cluster(), further_cluster(3), Links::default());
    // Place 0 is the source, the others are the nodes of the standby.
    let proxy = links.open(&[source.etcd_port(0); 4])[0];
    (0..3).for_each(|node| links.set_pid(node + 1, standby.nodes[node].pid()));
    let copied = source.must_put(0, "copied", "1");
    follow(&standby, (standby.leader() + 1) % 3, proxy);
    assert_never_stale(&source, &standby);
    for (node, query) in (0..3).flat_map(|node| [(node, ""), (node, "ack=leader")]) {
        let refused = standby.put(node, "own", "1", query);
        assert_eq!((refused.status, &*refused.code(), &*refused.applied()), (409, "following", "no"));
        assert!(refused.text().contains(&proxy.to_string()), "{}", refused.text());
    }

    let load = Load::start(&source.ports(), &LoadPlan::new("load/", 2));
    links.cut(&[0], &[1, 2, 3]);
    source.must_put(0, "copied", "2");
    for node in 0..3 {
        assert_eq!(standby.get(node, "copied", "timeout=200ms").code(), "source_unavailable");
        assert_eq!(standby.get(node, "copied", "consistency=stale").text(), "1");
    }
    wait_status(&standby, 0, "the cut is noticed", |status| status["problem"].is_string());
    links.heal();
    wait_revision(&standby, source.status(0).revision());

    let leader = standby.leader();
    standby.kill9(leader);
    standby.wait_for_leader_other_than(leader);
    wait_revision(&standby, source.status(0).revision());
    standby.restart(leader);
    drop(load.stop());
    standby.wait_formed();
    assert_never_stale(&source, &standby);

    let order = json!({ "writer_period": "0s" });
    let promotion = ok(&post(&standby, (standby.leader() + 1) % 3, "/v1/follow/promote", &order));
    let last = source.status(0).revision();
    assert_eq!(promotion["revision"], last);
    let expected = (source.list(0, "linearizable"), events(&source, 0, copied, last));
    for node in 0..3 {
        assert_eq!((standby.list(node, "linearizable"), events(&standby, node, copied, last)), expected);
    }
    assert_eq!(standby.must_put(leader, "own", "1"), last + 1);
    links.close();
}

#[test]
fn a_chain_of_standbys_works_but_a_loop_is_refused() {
    let chain = [first_cluster(), further_cluster(1), further_cluster(1)];
    let [first, second, third] = &chain;
    follow(second, 0, first.etcd_port(0));
    follow(third, 0, second.etcd_port(0));
    for (source, text) in
        chain.iter().zip(["cannot follow itself", "follows this cluster", "follows this cluster"])
    {
        let refused = start(first, 0, source.etcd_port(0));
        assert!(refused.code() == "bad_source" && refused.text().contains(text), "{}", refused.text());
    }
    assert_never_stale(first, third);

    // The second one takes a new copy, so it has no events at the position of a third one that does the same.
    ok(&second.ask(0, &Request::delete("/v1/follow")));
    first.must_put(0, "missed", "1");
    let revision = first.must_put(0, "missed", "2");
    ok(&post(first, 0, "/v1/compact", &json!({ "revision": revision })));
    follow(second, 0, first.etcd_port(0));
    wait_revision(third, revision);
    wait_revision(third, first.must_put(0, "later", "1"));
    assert_eq!(events(third, 0, revision, revision + 1), events(first, 0, revision, revision + 1));
}

#[test]
fn a_standby_and_a_restore_count_on_from_the_same_value() {
    let (source, standby) = (first_cluster(), further_cluster(1));
    output_of(&source, "incr n 40");
    follow(&standby, 0, source.etcd_port(0));
    assert_eq!([output_of(&source, "incr n"), output_of(&standby, "get n")], ["41"; 2]);

    let mut restored = Cluster::prepare(&Plan::nodes(1));
    let file = restored.dir().join("backup");
    fails(client(&source, &["backup", "save"]).arg(&file), 0, &[]);
    assert!(restore(&restored, 0, &file).status.success());
    restored.start_node(0, None);
    restored.wait_formed();
    ok(&post(&standby, 0, "/v1/follow/promote", &json!({ "force": true })));
    assert_eq!([&standby, &restored].map(|cluster| output_of(cluster, "incr n")), ["42"; 2]);
}
