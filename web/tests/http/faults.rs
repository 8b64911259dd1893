//! Fault injection.

use serde_json::{json, Value};
use vaultdb_kv::faults::FAULTS_MAX;

use crate::server::TestServer;

/// Injects a fault, and checks its remaining time.
fn inject(server: &TestServer, body: Value, lasts_ms: u64) -> Value {
    let begun = std::time::Instant::now();
    let mut shown = server.post("/v1/faults", body.to_string()).ok();
    let left_ms = shown["remaining_ms"].as_u64().unwrap();
    // Both numbers are rounded down.
    let passed_ms = begun.elapsed().as_millis() as u64 + 2;
    assert!(left_ms <= lasts_ms && left_ms + passed_ms >= lasts_ms, "{shown}");
    shown.as_object_mut().unwrap().remove("remaining_ms");
    shown
}

/// A fault with a duration has an id, by which it can be cleared.
#[test]
fn timed_faults() {
    let server = TestServer::start();
    assert_eq!(server.get("/v1/faults").ok(), json!({"faults": []}));
    for (id, body, lasts_ms) in [
        (1, json!({"kind":"fsync_delay","delay":"5s","duration":"60s"}), 60_000),
        (2, json!({"kind":"fsync_fail","duration":"10m"}), 600_000),
        (3, json!({"kind":"peer_drop","peer":"node1","duration":"60s"}), 60_000),
        (4, json!({"kind":"peer_drop"}), 10_000),
        (5, json!({"kind":"peer_delay","peer":"node1","delay":"1500us","duration":"60s"}), 60_000),
        (6, json!({"kind":"disk_full","duration":"60s"}), 60_000),
    ] {
        let mut want = body.clone();
        want["id"] = id.into();
        want.as_object_mut().unwrap().remove("duration");
        if want["delay"] == "5s" {
            want["delay"] = "5000ms".into();
        }
        assert_eq!(inject(&server, body, lasts_ms), want);
    }
    let listed = server.get("/v1/faults").ok();
    let ids: Vec<_> =
        listed["faults"].as_array().unwrap().iter().map(|f| f["id"].as_u64().unwrap()).collect();
    assert_eq!(ids, [1, 2, 3, 4, 5, 6]);
    assert_eq!(server.delete("/v1/faults/3").ok(), json!({"cleared": 1}));
    assert_eq!(server.delete("/v1/faults/3").ok(), json!({"cleared": 0}));
    assert_eq!(server.delete("/v1/faults").ok(), json!({"cleared": 5}));
    assert_eq!(server.get("/v1/faults").ok(), json!({"faults": []}));
}

/// Other faults have no id and are not listed.
#[test]
fn immediate_faults() {
    let server = TestServer::start();
    let hang = json!({"kind":"actor_hang","component":"dispatcher","duration":"10ms"});
    let want = json!({"id":null,"kind":"actor_hang","component":"dispatcher"});
    assert_eq!(inject(&server, hang, 10), want);
    for body in [json!({"kind":"actor_panic","component":"dispatcher"}), json!({"kind":"state_flip"})] {
        let mut want = body.clone();
        want["id"] = Value::Null;
        assert_eq!(inject(&server, body, 0), want);
    }
    assert_eq!(server.get("/v1/faults").ok(), json!({"faults": []}));
}

/// An invalid request is refused by field, and injects nothing.
#[test]
fn invalid_requests() {
    let server = TestServer::start();
    for (body, code, named) in [
        ("", "invalid_json", "line 1"),
        ("[]", "invalid_json", "array"),
        ("{}", "invalid_json", "kind"),
        (r#"{"kind":"peer_drop","peers":"x"}"#, "invalid_json", "peers"),
        (r#"{"kind":"fsync_delay","delay":5}"#, "invalid_json", "string"),
        (r#"{"kind":"fire"}"#, "invalid_parameter", "kind: \"fire\" is not one of actor_panic"),
        (r#"{"kind":"fsync_delay"}"#, "invalid_parameter", "delay: is required with fsync_delay"),
        (r#"{"kind":"fsync_delay","delay":"5"}"#, "invalid_parameter", "delay"),
        (r#"{"kind":"fsync_delay","delay":"0s"}"#, "invalid_parameter", "delay"),
        (
            r#"{"kind":"peer_drop","duration":"11m"}"#,
            "invalid_parameter",
            "duration: must be from 1us to 10m",
        ),
        (r#"{"kind":"peer_drop","peer":"a/b"}"#, "invalid_parameter", "peer"),
        (
            r#"{"kind":"peer_drop","component":"raft"}"#,
            "invalid_parameter",
            "component: is not allowed with peer_drop",
        ),
        (r#"{"kind":"actor_panic"}"#, "invalid_parameter", "component: is required"),
        (r#"{"kind":"flip_bits"}"#, "invalid_parameter", "file: is required"),
        (r#"{"kind":"flip_bits","file":"LOCK"}"#, "invalid_parameter", "file: \"LOCK\" is not one of wal"),
        (r#"{"kind":"state_flip","duration":"1s"}"#, "invalid_parameter", "duration: is not allowed with"),
    ] {
        let problem = server.post("/v1/faults", body).problem(400, code);
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(named), "{body}: {detail}");
    }
    for id in ["x", "-1", "1/2", "", "99999999999999999999"] {
        let problem = server.delete(&format!("/v1/faults/{id}")).problem(400, "invalid_parameter");
        assert!(problem["detail"].as_str().unwrap().contains("id"), "{problem}");
    }
    assert_eq!(server.get("/v1/faults").ok(), json!({"faults": []}));
}

#[test]
fn refusals_and_the_limit() {
    let server = TestServer::start();
    for (body, status, code, named) in [
        (r#"{"kind":"actor_panic","component":"x"}"#, 400, "invalid_parameter", "component"),
        (r#"{"kind":"peer_drop","peer":"x"}"#, 400, "invalid_parameter", "peer"),
        (r#"{"kind":"flip_bits","file":"wal"}"#, 409, "conflict", "wal"),
    ] {
        let problem = server.post("/v1/faults", body).problem(status, code);
        assert!(problem["detail"].as_str().unwrap().contains(named), "{problem}");
    }
    let drop_node1 = r#"{"kind":"peer_drop","peer":"node1"}"#;
    TestServer::starting().post("/v1/faults", drop_node1).problem(503, "starting");
    server.fake.set(|behavior| behavior.store_fails = true);
    server.post("/v1/faults", r#"{"kind":"state_flip"}"#).problem(500, "internal");
    server.fake.set(|behavior| behavior.store_fails = false);
    for _ in 0..FAULTS_MAX {
        server.post("/v1/faults", r#"{"kind":"peer_drop","duration":"10m"}"#).ok();
    }
    let problem = server.post("/v1/faults", r#"{"kind":"disk_full"}"#).problem(409, "conflict");
    assert_eq!(problem["limit"], FAULTS_MAX);
    assert_eq!(server.delete("/v1/faults").ok(), json!({"cleared": FAULTS_MAX}));
    server.post("/v1/faults", r#"{"kind":"disk_full"}"#).ok();
}

/// Without fault injection the routes do not exist.
#[test]
fn disabled() {
    let server = TestServer::start();
    let answer = server.put("/v1/faults", "");
    answer.problem(405, "method_not_allowed");
    assert_eq!(answer.header("allow"), Some("GET, HEAD, POST, DELETE"));
    let answer = server.get("/v1/faults/1");
    answer.problem(405, "method_not_allowed");
    assert_eq!(answer.header("allow"), Some("DELETE"));
    let server = TestServer::with(|_, options| options.fault_injection = false);
    for (method, path) in [
        ("GET", "/v1/faults"),
        ("POST", "/v1/faults"),
        ("DELETE", "/v1/faults"),
        ("PUT", "/v1/faults"),
        ("DELETE", "/v1/faults/1"),
        ("DELETE", "/v1/faults/x"),
        ("GET", "/v1/faults/1"),
    ] {
        let answer = server.call(method, path, "", Some(br#"{"kind":"disk_full"}"#));
        answer.problem(404, "no_such_route");
    }
}
