//! Following another cluster: its routes, what clients are told meanwhile, and who learns what.

use std::fs;
use std::sync::Arc;

use serde_json::{json, Value};
use vaultdb_actors::follow::SourceError;
use vaultdb_kit::fake_node::FakeSource;

use crate::access::grants;
use crate::client::Answer;
use crate::openapi::check_answers;
use crate::server::{until, ServerOptions, TestServer};

const URL: &str = "http://source:2379";
const PASSWORD: &str = "a secret password";

/// A secure node, and a source with the key `a`.
fn standby(change: impl FnOnce(&mut ServerOptions)) -> (TestServer, Arc<FakeSource>) {
    let source = FakeSource::new();
    source.put("a", "1");
    let server = TestServer::secure(|port, node| {
        node.source_connector = Some(source.clone());
        change(port);
    });
    (server, source)
}

fn start(server: &TestServer) -> Answer {
    let body = json!({"from": [format!("{URL}/")], "user": "root", "password": PASSWORD});
    server.post("/v1/follow", body.to_string())
}

fn until_phase(server: &TestServer, phase: &str) {
    until(phase, || server.get("/v1/follow").ok()["phase"] == phase);
}

#[track_caller]
fn assert_names(problem: &Value, named: &str) {
    assert!(problem["detail"].as_str().unwrap().contains(named), "{named} is not in {problem}");
}

#[test]
fn a_standby_serves_reads_and_refuses_writes_until_it_is_promoted() {
    let (server, source) = standby(|_| ());
    assert_eq!(start(&server).ok()["source"], json!([URL]));
    until_phase(&server, "following");
    let revision = source.put("a", "2");
    assert_eq!(server.get("/v1/kv/a").text(), "2");
    for (method, target, body) in [
        ("PUT", "/v1/kv/a", "3"),
        ("PUT", "/v1/kv/a?ack=leader", "3"),
        ("PUT", "/v1/kv/a?ttl=5s", "3"),
        ("POST", "/key", r#"{"a":"3"}"#),
        ("DELETE", "/v1/kv/a", ""),
        ("DELETE", "/v1/kv?prefix=a", ""),
        ("POST", "/v1/txn", r#"{"then":[{"delete":{"key":"a"}}]}"#),
        ("POST", "/v1/leases", r#"{"ttl":"5s"}"#),
        ("POST", "/v1/locks/l", r#"{"ttl":"5s"}"#),
        ("POST", "/v1/compact", r#"{"revision":3}"#),
    ] {
        let problem = server.call(method, target, "", Some(body.as_bytes())).problem(409, "following");
        assert_eq!(problem["applied"], "no", "{method} {target}");
        assert_names(&problem, URL);
    }
    until("the lag is known", || server.get("/status").ok()["follow"]["lag_revisions"] == 0);
    let metrics = server.get("/metrics");
    for series in
        ["phase{phase=\"following\"} 1\n", "phase{phase=\"none\"} 0\n", "lag_revisions 0\n", "lag_seconds "]
    {
        assert!(metrics.text().contains(&format!("\nvaultdb_follow_{series}")), "{series}");
    }

    let promotion = server.post("/v1/follow/promote", r#"{"writer_period":"0s"}"#).ok();
    assert_eq!((&promotion["revision"], &promotion["compared_keys"]), (&json!(revision), &json!(1)));
    assert_eq!(server.put("/v1/kv/a", "3").ok()["revision"], revision + 1);
    assert!(!server.get("/metrics").text().contains("vaultdb_follow_lag"));
    assert_eq!(server.call("POST", "/v1/follow/promote", "", None).problem(409, "conflict")["applied"], "no");
}

#[test]
fn the_empty_state_during_the_first_copy_is_not_served() {
    let (server, source) = standby(|_| ());
    source.set(|behavior| behavior.pages_hang = true);
    assert_eq!(start(&server).ok()["phase"], "copying");
    for target in
        ["/v1/kv/a", "/v1/kv/a?consistency=stale", "/v1/kv", "/v1/kv?consistency=stale", "/v1/watch?since=1"]
    {
        assert_names(&server.get(target).problem(503, "source_unavailable"), "first copy");
    }
    assert_eq!(server.get("/v1/tokens").status, 200);
    assert_eq!(server.delete("/v1/follow").ok()["phase"], "none");
    server.put("/v1/kv/a", "mine").ok();
    assert_eq!(start(&server).problem(409, "conflict")["applied"], "no");
}

#[test]
fn without_the_source_only_stale_reads_and_administration_work() {
    let (server, source) = standby(|_| ());
    start(&server).ok();
    until_phase(&server, "following");
    source.set(|behavior| behavior.failure = Some(SourceError::Unavailable { reason: "a detail".into() }));
    assert_names(
        &server.get("/v1/kv/a?timeout=200ms").problem(503, "source_unavailable"),
        "consistency=stale",
    );
    for target in [
        "/v1/kv/a?consistency=stale",
        "/v1/watch?since=2",
        "/v1/tokens",
        "/readyz",
        "/v1/snapshot?consistency=stale",
    ] {
        assert_eq!(server.conn().call("HEAD", target, "", None).status, 200, "{target}");
    }
    assert_eq!(server.post("/v1/follow/promote", "{}").problem(424, "bad_source")["applied"], "no");

    // A problem may name a key.
    until("the problem is reported", || server.get("/status").text().matches("a detail").count() == 2);
    let token = server.token("app", grants("write", "app/"), None);
    let status = server.conn_with(&token).call("GET", "/status", "", None);
    assert!(
        status.ok()["follow"]["problem"].is_string() && !status.text().contains("a detail"),
        "{status:?}"
    );

    assert_eq!(server.delete("/v1/follow").ok()["phase"], "stopped");
    assert_names(&server.get("/v1/kv/a").problem(409, "following"), "consistency=stale");
    let promotion = server.post("/v1/follow/promote", r#"{"force":true}"#).ok();
    assert_eq!((&promotion["followed_revision"], &promotion["compared_keys"]), (&json!(2), &Value::Null));
    assert_eq!(server.get("/v1/kv/a").text(), "1");
}

#[test]
fn a_bad_request_changes_nothing() {
    let (server, source) = standby(|_| ());
    let with_password = format!("http://root:{}@source:2379", PASSWORD.replace(' ', "-"));
    for (body, code, named) in [
        (json!({}), "invalid_json", "`from`"),
        (json!({"from": [URL], "pasword": PASSWORD}), "invalid_json", "`pasword`"),
        (json!({"from": []}), "invalid_parameter", "1 to 16"),
        (json!({"from": vec![URL; 17]}), "invalid_parameter", "1 to 16"),
        (json!({"from": ["source:2379"]}), "invalid_parameter", "http://HOST:PORT"),
        (json!({"from": [URL, "http://source:2379/v3"]}), "invalid_parameter", "without a user or a path"),
        (json!({"from": [with_password]}), "invalid_parameter", "without a user or a path"),
        (json!({"from": ["https://source:2379"]}), "invalid_parameter", "give the certificate authority"),
        (json!({"from": [URL], "ca": "pem"}), "invalid_parameter", "only https"),
        (json!({"from": [URL], "cert": "pem"}), "invalid_parameter", "also needs key"),
        (json!({"from": [URL], "password": PASSWORD}), "invalid_parameter", "also needs user"),
    ] {
        let problem = server.post("/v1/follow", body.to_string()).problem(400, code);
        assert_names(&problem, named);
        assert!(problem["applied"] == "no" && !problem.to_string().contains("secret"), "{problem}");
    }
    server.post("/v1/follow/promote?force=true", "").problem(400, "invalid_parameter");
    server.post("/v1/follow/promote", r#"{"forced":true}"#).problem(400, "invalid_json");
    for (period, named) in [("51s", "at most 50s"), ("10", "no unit")] {
        let body = json!({ "writer_period": period }).to_string();
        assert_names(&server.post("/v1/follow/promote", body).problem(400, "invalid_parameter"), named);
    }
    let body = json!({"from": [URL]}).to_string();
    let from_page =
        server.conn().call("POST", "/v1/follow", "Origin: http://evil.example\r\n", Some(body.as_bytes()));
    from_page.problem(403, "forbidden");
    source.set(|behavior| behavior.failure = Some(SourceError::Refused { reason: "wrong password".into() }));
    assert_names(&start(&server).problem(424, "bad_source"), "wrong password");
    assert_eq!(server.get("/v1/follow").ok()["phase"], "none");
    TestServer::starting().get("/v1/follow").problem(503, "starting");
}

#[test]
fn the_audit_log_and_the_answers_have_no_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let (server, _source) = standby(|port| port.edge.audit_log = Some(path.clone()));
    assert!(!start(&server).text().contains(PASSWORD));
    until_phase(&server, "following");
    for target in ["/v1/follow", "/status", "/v1/events", "/v1/observation", "/metrics"] {
        assert!(!server.get(target).text().contains(PASSWORD), "{target}");
    }
    server.delete("/v1/follow").ok();
    server.post("/v1/follow/promote", r#"{"force":true}"#).ok();
    let text = || fs::read_to_string(&path).unwrap();
    until("all lines are written", || text().matches('\n').count() >= 3);
    let short = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        json!([line["method"], line["route"], line["names"]])
    };
    assert_eq!(
        text().lines().map(short).collect::<Value>(),
        json!([
            ["POST", "/v1/follow", [URL]],
            ["DELETE", "/v1/follow", []],
            ["POST", "/v1/follow/promote", ["force"]]
        ])
    );
    assert!(!text().contains(PASSWORD));
}

#[test]
fn answers_are_as_described() {
    let (server, _source) = standby(|_| ());
    check_answers(&server, &[("POST", "/v1/follow", "/v1/follow", &json!({"from": [URL]}).to_string())]);
    until_phase(&server, "following");
    let calls = [
        ("GET", "/v1/follow", "/v1/follow", ""),
        ("GET", "/status", "/status", ""),
        ("DELETE", "/v1/follow", "/v1/follow", ""),
        ("POST", "/v1/follow/promote", "/v1/follow/promote", r#"{"force":true}"#),
    ];
    check_answers(&server, &calls);
}
