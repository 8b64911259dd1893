//! Status, membership, leadership and redirects.

use std::time::{Duration, Instant};

use serde_json::json;
use vaultdb_actors::{
    AgreementStatus, CacheStats, ClusterStatus, Divergence, JoinRequest, Leader, Leadership, Member,
    MemberStatus, RaftState, StoreStats, TransferDirection, TransferStatus, TransferTotals,
};
use vaultdb_kv::{AdminError, MemberAddr, MemberRole, Versions};

use crate::server::TestServer;

#[test]
fn join() {
    let server = TestServer::start();
    let full = r#"{"id":"node1","addr":"h:12001","http_addr":"h:11001","instance":"i-1","new_field":1,
        "versions":{"oldest":1,"newest":2}}"#;
    let answer = server.post("/join", full);
    assert_eq!(answer.ok(), json!({"cluster_id":"c","id":2,"name":"node1","revision":9}));
    assert_eq!(answer.header("vault-revision"), Some("9"));
    server.post("/join", r#"{"id":"node1","addr":"h:12001"}"#).ok();
    let joined = server.fake.joins.lock().unwrap();
    let JoinRequest { name, addr, instance, stays_learner, versions } = &joined[0];
    assert_eq!((*versions, joined[1].versions), (Some(Versions { oldest: 1, newest: 2 }), None));
    assert!(!stays_learner);
    assert_eq!((name.as_str(), addr.raft.as_str(), addr.http.as_str()), ("node1", "h:12001", "h:11001"));
    assert_eq!(instance.as_deref(), Some("i-1"));
    assert_eq!((joined[1].addr.http.as_str(), joined[1].instance.as_deref()), ("", None));
}

#[test]
fn malformed_joins() {
    let server = TestServer::start();
    for (body, code, named) in [
        ("", "invalid_json", "line 1"),
        ("[\"node1\",\"h:1\"]", "invalid_json", "array"),
        (r#"{"addr":"h:1"}"#, "invalid_json", "`id`"),
        (r#"{"id":"n"}"#, "invalid_json", "`addr`"),
        (r#"{"id":1,"addr":"h:1"}"#, "invalid_json", "string"),
        (r#"{"id":"a b","addr":"h:1"}"#, "invalid_parameter", "a b"),
        (r#"{"id":"n","addr":"h"}"#, "invalid_parameter", "host:port"),
        (r#"{"id":"n","addr":"h:1","http_addr":"x"}"#, "invalid_parameter", "host:port"),
        (r#"{"id":"n","addr":"\u001b[2Jh:1"}"#, "invalid_parameter", r"\u{1b}[2Jh:1"),
        (r#"{"id":"n","addr":"h:1","http_addr":"user@h:1"}"#, "invalid_parameter", "host:port"),
        (r#"{"id":"n\u202e","addr":"h:1"}"#, "invalid_parameter", r"n\u{202e}"),
        (r#"{"id":"n","addr":"h:1","instance":"\n"}"#, "invalid_parameter", "instance"),
    ] {
        let problem = server.post("/join", body).problem(400, code);
        assert_eq!(problem["applied"], "no");
        assert!(problem["detail"].as_str().unwrap().contains(named), "{body}: {problem}");
    }
    assert!(server.fake.joins.lock().unwrap().is_empty());
}

#[test]
fn transfer_leader() {
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.peer_takes_over = true);
    assert_eq!(server.post("/v1/leader", r#"{"name":"node2"}"#).ok(), json!({"leader":"node2"}));
    assert_eq!(server.post("/v1/leader", "{}").ok(), json!({"leader":"node1"}));
    assert_eq!(server.call("POST", "/v1/leader", "", None).ok(), json!({"leader":"node1"}));
    server.post("/v1/leader", r#"{"name":"a b"}"#).problem(400, "invalid_parameter");
    server.post("/v1/leader", r#"{"nmae":"node2"}"#).problem(400, "invalid_json");
    server.post("/v1/leader", r#"{"name":2}"#).problem(400, "invalid_json");
}

#[test]
fn members() {
    let server = TestServer::start();
    assert_eq!(server.delete("/v1/members/n.1").ok(), json!({"removed":true,"name":"n.1","id":7}));
    let promote = |name: &str| server.call("POST", &format!("/v1/members/{name}/promote"), "", None);
    assert_eq!(promote("n.1").ok(), json!({"name":"n.1","id":7,"role":"voter","changed":true}));
    assert_eq!(promote("voter").ok()["changed"], false);
    server.delete("/v1/members/a%2Fb").problem(400, "invalid_parameter");
    server.delete("/v1/members/").problem(400, "invalid_parameter");
    promote("a/b").problem(400, "invalid_parameter");
    assert_eq!(server.get("/v1/members/n.1").status, 405);
    assert_eq!(server.get("/v1/members/n.1/promote").status, 405);
    let refusal = AdminError::WouldLoseQuorum { reason: "two are needed".into() };
    server.fake.set(|behavior| behavior.admin_errors.push_back(refusal));
    let problem = server.delete("/v1/members/n").problem(409, "would_lose_quorum");
    assert_eq!((&problem["applied"], &problem["detail"]), (&json!("no"), &json!("two are needed")));
    let learner = r#"{"id":"node1","addr":"h:12001","learner":true}"#;
    server.post("/join", learner).ok();
    assert!(server.fake.joins.lock().unwrap()[0].stays_learner);
}

/// A learner with a name that needs escapes receives a snapshot, and its state differs.
pub fn cluster() -> ClusterStatus {
    let addr = MemberAddr { raft: "r:1".into(), http: "h:1".into() };
    let member = |id, name: &str| Member { id, name: name.into(), addr: addr.clone() };
    let status = |member, role, lag_entries| MemberStatus {
        member,
        role,
        reachable: role == MemberRole::Voter,
        lag_entries,
        last_contact_ms: lag_entries.map(|_| 12),
        stays_learner: false,
        site: None,
        traffic: None,
    };
    let leader = Leader { id: 1, name: "node0".into(), addr: addr.clone() };
    ClusterStatus {
        cluster_id: "c-1".into(),
        version: 1,
        node: member(1, "node0"),
        state: RaftState::Leader,
        leadership: Leadership { term: 3, leader: Some(leader), is_local: true },
        leads_alone: false,
        is_cut_off: false,
        network_fault: None,
        leader_committed: 0,
        members: vec![
            status(member(1, "node0"), MemberRole::Voter, None),
            status(member(2, "node\"1"), MemberRole::Learner, Some(7)),
        ],
        last_log: 120,
        committed: 119,
        applied: 118,
        snapshot: 100,
        purged: 90,
        transfers: vec![TransferStatus {
            peer: "node\"1".into(),
            direction: TransferDirection::Send,
            bytes_done: 10,
            bytes_total: 30,
        }],
        transfer_totals: TransferTotals { sent_bytes: 11, received_bytes: 12, installed: 1 },
        agreement: AgreementStatus {
            compared_index: 117,
            diverged: vec![Divergence { peer: "node\"1".into(), index: 96, is_minority: true }],
        },
        fatal: None,
    }
}

pub fn store() -> StoreStats {
    let cache = CacheStats { entries: 1, bytes: 2, hits: 3, misses: 4 };
    StoreStats { oldest_revision: 1, keys_estimate: 3, disk_bytes: 4_096, cache, ..StoreStats::default() }
}

/// The status has exactly the fields that were published in 0.2.0 or later. The OpenAPI test checks those of `health`.
#[test]
fn status() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    server.fake.set(|behavior| (behavior.cluster, behavior.store) = (Some(cluster()), store()));
    let answer = server.get("/status");
    let status = answer.ok();
    let want = json!({
        "node": {"name":"node0","id":1,"haddr":"h:1","raddr":"r:1","state":"leader","version":"test",
            "uptime_ms":status["node"]["uptime_ms"].as_u64().unwrap()},
        "cluster": {"id":"c-1","version":1,"leader":"node0","term":3,"members":[
            {"name":"node0","id":1,"haddr":"h:1","raddr":"r:1","role":"voter","reachable":true,"lag_entries":null,"last_contact_ms":null,
                "zone":null,"leader_priority":null,"tiebreaker":null},
            {"name":"node\"1","id":2,"haddr":"h:1","raddr":"r:1","role":"learner","reachable":false,"lag_entries":7,"last_contact_ms":12,
                "zone":null,"leader_priority":null,"tiebreaker":null}]},
        "raft": {"last_log":120,"committed":119,"applied":118,"snapshot":100,"purged":90,
            "snapshot_transfers":[{"peer":"node\"1","direction":"send","bytes_done":10,"bytes_total":30}],
            "agreement":{"compared_index":117,"diverged":[{"peer":"node\"1","index":96,"is_minority":true}]}},
        "store": {"revision":2,"oldest_revision":1,"keys_estimate":3,"disk_bytes":4096,"cache":{"entries":1,"bytes":2,"hits":3,"misses":4}},
        "memory": {"budget_bytes":0,"source":"machine"},
        "disk": null,
        "zones": [],
        "follow": {"phase":"none","source":[],"revision":2,"source_revision":null,"lag_revisions":null,"lag_seconds":null,
            "copied_keys":null,"source_keys":null,"compared":false,"problem":null},
        "backup": null,
        "health": status["health"]
    });
    assert_eq!(status, want);
    assert_eq!(answer.header("vault-revision"), Some("2"));
    let members = server.get("/v1/members").ok();
    assert_eq!(members, json!({"members": want["cluster"]["members"]}));
}

/// The status has the same fields before the node has joined a cluster.
#[test]
fn status_before_joining() {
    let server = TestServer::starting();
    let status = server.get("/status").ok();
    assert_eq!((&status["node"]["state"], &status["node"]["id"]), (&"starting".into(), &json!(null)));
    assert_eq!(status["cluster"], json!({"id":"","version":0,"leader":null,"term":0,"members":[]}));
    assert_eq!(status["raft"]["last_log"], 0);
    server.get("/v1/members").problem(503, "starting");
    assert!(!server.get("/metrics").text().contains("vaultdb_raft_term"));
}

/// With `redirect=true` a follower redirects to the leader, with the same path and query.
#[test]
fn redirect() {
    let server = TestServer::start();
    server.put("/v1/kv/a?redirect=true", "1").ok();
    server.fake.set(|behavior| behavior.http_address = "h2:11002".into());
    server.fake.lead(Some(2));
    let target = "/v1/kv/a%2Fb?redirect=true&timeout=1s";
    let moved = server.put(target, "1");
    assert_eq!(moved.status, 307);
    assert_eq!(moved.header("location"), Some(format!("http://h2:11002{target}").as_str()));
    assert_eq!(moved.json()["leader"], "node2");
    assert_eq!(server.post("/key?redirect=true", r#"{"a":"1"}"#).status, 307);
    assert_eq!(server.delete("/key/a?redirect=true").status, 307);
    assert_eq!(server.fake.value(b"a").unwrap(), b"1");
    // Reads are answered here, and so is a write whose leader told no address.
    assert_eq!(server.get("/v1/kv/a?redirect=true").status, 200);
    server.put("/v1/kv/a?redirect=false", "2").ok();
    server.fake.set(|behavior| behavior.http_address.clear());
    server.fake.lead(Some(2));
    server.put("/v1/kv/a?redirect=true", "3").ok();
}

/// A write waits for an election before it is redirected, and is not applied if that takes too long.
#[test]
fn redirect_waits_for_a_leader() {
    let server = TestServer::start();
    server.fake.lead(None);
    server.fake.set(|behavior| behavior.http_address = "h2:1".into());
    let begun = Instant::now();
    let problem = server.put("/v1/kv/a?redirect=true&timeout=100ms", "1").problem(503, "no_leader");
    assert_eq!(problem["applied"], "no");
    assert!(begun.elapsed() >= Duration::from_millis(100));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| server.put("/v1/kv/a?redirect=true", "1"));
        server.fake.lead(Some(2));
        assert_eq!(waiting.join().unwrap().status, 307);
    });
}
