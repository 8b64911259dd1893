//! What the audit log has, and what it never has.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{json, Value};
use tempfile::TempDir;
use vaultdb_kv::access::token_text;

use crate::server::{until, TestServer};

const SECRET: &str = "a secret value";

fn start(audit_writes: bool) -> (TestServer, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = TestServer::with(|options, _| {
        (options.edge.audit_log, options.edge.audit_writes) = (Some(path), audit_writes);
    });
    (server, dir)
}

/// Method, route, names and status of each line, once there are so many.
fn lines(dir: &TempDir, count: usize) -> Vec<Value> {
    let path: &Path = &dir.path().join("audit.log");
    until("all lines are written", || fs::read_to_string(path).unwrap().lines().count() >= count);
    let text = fs::read_to_string(path).unwrap();
    assert!(!text.contains(SECRET), "{text}");
    let short = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(line["time_ms"].is_u64() && line["who"].is_null() && line["node"] == "node0", "{line}");
        let client: SocketAddr = line["client"].as_str().unwrap().parse().unwrap();
        assert!(client.ip().is_loopback(), "{line}");
        json!([line["method"], line["route"], line["names"], line["status"]])
    };
    text.lines().map(short).collect()
}

#[test]
fn refused_and_administrative_requests() {
    let (server, dir) = start(false);
    let foreign = format!("Origin: http://evil.example\r\nAuthorization: Bearer {SECRET}\r\n");
    for (method, target, head, body) in [
        ("GET", "/v1/kv/a%2Fb", &foreign[..], ""),
        ("GET", "http://evil.example/status", "", ""),
        ("PUT", "/v1/kv/a", "", SECRET),
        ("GET", "/v1/kv/a", "", ""),
        ("GET", "/v1/kv/absent", "", ""),
        ("GET", "/v1/members", "", ""),
        ("POST", "/join", "", r#"{"id":"n1","addr":"h:1"}"#),
        ("DELETE", "/v1/members/nobody%20here", "", ""),
        ("POST", "/v1/leader", "", r#"{"name":"node1"}"#),
        ("POST", "/v1/faults", "", r#"{"kind":"fsync_delay","delay":"5ms"}"#),
    ] {
        server.call(method, target, head, Some(body.as_bytes()));
    }
    assert_eq!(
        lines(&dir, 6),
        [
            json!(["GET", "/v1/kv/{key}", ["a/b"], 403]),
            json!(["GET", "/status", [], 421]),
            json!(["POST", "/join", ["n1"], 200]),
            json!(["DELETE", "/v1/members/{name}", ["nobody here"], 400]),
            json!(["POST", "/v1/leader", ["node1"], 200]),
            json!(["POST", "/v1/faults", [], 200]),
        ]
    );
}

#[test]
fn tokens_in_paths_are_left_out() {
    let (server, dir) = start(false);
    let token = token_text(&[7; 32]);
    server.delete(&format!("/v1/tokens/{token}"));
    assert_eq!(lines(&dir, 1)[0][2], json!(["vdb…"]));
}

/// Refused requests have a limit. Whoever reaches it and then leaves early cannot hide a change.
#[test]
fn changes_without_an_answer_are_recorded_after_many_refusals() {
    let (server, dir) = start(true);
    let mut conn = server.conn();
    for _ in 0..500 {
        conn.call("GET", "/status", "Origin: null\r\n", None).problem(403, "forbidden");
    }
    server.fake.hold_batches();
    conn.send("PUT", "/v1/kv/hidden", "", Some(b"1"));
    until("the write is sent", || server.fake.batches_sent() == 1);
    drop(conn);
    let path = dir.path().join("audit.log");
    until("the write is recorded", || fs::read_to_string(&path).unwrap().contains("hidden"));
}

#[test]
fn writes() {
    let (server, dir) = start(true);
    server.put("/v1/kv/a", SECRET).ok();
    server.post("/key", format!(r#"{{"b":"{SECRET}","c":"{SECRET}"}}"#)).ok();
    server.get("/key/b").ok();
    server.delete("/key/b").ok();
    server.fake.hold_batches();
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/c", "", Some(SECRET.as_bytes()));
    until("the write is sent", || server.fake.batches_sent() == 4);
    drop(conn);
    assert_eq!(
        lines(&dir, 4),
        [
            json!(["PUT", "/v1/kv/{key}", ["a"], 200]),
            json!(["POST", "/key", ["b", "c"], 200]),
            json!(["DELETE", "/key/{key}", ["b"], 200]),
            // Nobody waited for the answer.
            json!(["PUT", "/v1/kv/{key}", ["c"], null]),
        ]
    );
}

#[test]
fn transactions_are_writes_and_changes_of_the_history_are_administration() {
    let all = [
        json!(["POST", "/v1/txn", ["a", "b/*"], 200]),
        json!(["DELETE", "/v1/kv", ["a*"], 200]),
        json!(["POST", "/v1/undo", ["a*"], 200]),
        json!(["POST", "/v1/compact", [], 200]),
    ];
    for (audit_writes, expected) in [(true, &all[..]), (false, &all[2..])] {
        let (server, dir) = start(audit_writes);
        let txn = json!({"then": [{"set": {"key": "a", "value": SECRET}}, {"delete": {"prefix": "b/"}}]});
        server.post("/v1/txn", txn.to_string()).ok();
        server.delete("/v1/kv?prefix=a").ok();
        server.get("/v1/diff?from=2").ok();
        server.post("/v1/undo?prefix=a&to=2", "").ok();
        server.post("/v1/compact", r#"{"revision":2}"#).ok();
        assert_eq!(lines(&dir, expected.len()), expected);
    }
}
