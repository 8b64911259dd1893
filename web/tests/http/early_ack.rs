//! Writes with `?ack=leader`, and their outcomes.

use vaultdb_actors::ProposeError;
use vaultdb_kit::fake_node::Reaction;

use crate::server::TestServer;

/// 202 has the position in the log, and the address of the outcome.
#[test]
fn accepted() {
    let server = TestServer::start();
    let answers = [
        server.put("/v1/kv/a?ack=leader", "1"),
        server.post("/key?ack=leader", r#"{"b":"2"}"#),
        server.delete("/v1/kv/a?ack=leader"),
        server.delete("/key/b?ack=leader"),
    ];
    for (answer, index) in answers.iter().zip(1..) {
        assert_eq!(answer.status, 202, "{answer:?}");
        assert_eq!(answer.json(), serde_json::json!({"accepted": true, "log_index": index, "term": 1}));
        assert_eq!(answer.header("location"), Some(format!("/v1/writes/1-{index}").as_str()));
        assert_eq!(answer.header("etag"), None, "it has no revision yet");
    }
    server.put("/v1/kv/c?ack=majority", "1").ok();
    server.fake.react(None, Reaction::Refuse(ProposeError::Overloaded));
    assert_eq!(server.put("/v1/kv/a?ack=leader", "1").problem(429, "overloaded")["applied"], "no");
    server.fake.react(None, Reaction::Refuse(ProposeError::Unknown { reason: "x".into() }));
    let unknown = server.put("/v1/kv/a?ack=leader", "1");
    assert_eq!(unknown.problem(504, "outcome_unknown")["applied"], "unknown");
}

/// Preconditions are checked too late for an early answer.
#[test]
fn preconditions_are_refused() {
    let server = TestServer::start();
    for guard in ["If-Match: \"1\"", "If-None-Match: *", "Idempotency-Key: k"] {
        let answer = server.call("PUT", "/v1/kv/a?ack=leader", &format!("{guard}\r\n"), Some(b"1"));
        let problem = answer.problem(400, "invalid_parameter");
        assert_eq!(problem["applied"], "no");
        assert!(problem["detail"].as_str().unwrap().starts_with("ack:"), "{problem}");
    }
    server.post("/v1/leader?ack=leader", "{}").problem(400, "invalid_parameter");
    assert_eq!(server.fake.keys(), 0);
}

#[test]
fn outcomes() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    for (id, state) in [("1-1", "committed"), ("1-2", "pending"), ("0-1", "lost")] {
        let answer = server.get(&format!("/v1/writes/{id}"));
        let (term, log_index) = id.split_once('-').unwrap();
        let (term, log_index): (u64, u64) = (term.parse().unwrap(), log_index.parse().unwrap());
        let expected =
            serde_json::json!({"state": state, "term": term, "log_index": log_index, "revision": 2});
        assert_eq!(answer.ok(), expected);
        assert_eq!(answer.header("vault-consistency"), Some("linearizable"));
    }
    assert_eq!(server.get("/v1/writes/1-1?consistency=stale").header("vault-consistency"), Some("stale"));
    let forgotten = server.get("/v1/writes/1-0");
    assert!(forgotten.problem(404, "write_not_known").get("applied").is_none());
    server.fake.set(|behavior| behavior.reads_hang = true);
    server.get("/v1/writes/1-1?timeout=50ms").problem(503, "no_leader");
}

#[test]
fn malformed_ids() {
    let server = TestServer::start();
    for id in ["", "3", "-", "3-", "-3", "3-+1", "a-1", "3-1-2", "3-18446744073709551616", "3%2D1", "3-1/"] {
        server.get(&format!("/v1/writes/{id}")).problem(400, "invalid_parameter");
    }
}
