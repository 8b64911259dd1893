//! Conditional writes and idempotency keys.

use vaultdb_actors::ProposeError;
use vaultdb_kit::fake_node::Reaction;
use vaultdb_kv::{version, Command, ConditionalWrite, IdempotencyKey, Key, Write};

use crate::client::Answer;
use crate::server::TestServer;

impl TestServer {
    fn with_head(&self, method: &str, target: &str, head: &str, body: &str) -> Answer {
        self.call(method, target, &format!("{head}\r\n"), Some(body.as_bytes()))
    }
}

/// A successful `PUT` returns the tag for the next compare-and-set. One with an old tag changes nothing, and its error
/// has the current tag.
#[test]
fn compare_and_set() {
    let server = TestServer::start();
    let put = server.put("/v1/kv/a", "1");
    assert_eq!(put.header("etag"), Some("\"2\""));
    let tag = put.header("etag").unwrap();
    let put = server.with_head("PUT", "/v1/kv/a", &format!("If-Match: {tag}"), "2");
    assert_eq!((put.ok()["revision"].as_u64(), put.header("etag")), (Some(3), Some("\"3\"")));

    let late = server.with_head("PUT", "/v1/kv/a", &format!("If-Match: {tag}"), "3");
    let problem = late.problem(412, "precondition_failed");
    assert_eq!((problem["applied"].as_str(), problem["revision"].as_u64()), (Some("no"), Some(3)));
    assert_eq!((late.header("etag"), late.header("vault-revision")), (Some("\"3\""), Some("3")));
    assert_eq!(server.fake.value(b"a").unwrap(), b"2");

    server.with_head("PUT", "/v1/kv/a", "If-Match: \"7\", \"3\"", "3").ok();
    for target in ["/v1/kv/a", "/key/a"] {
        let late = server.with_head("DELETE", target, "If-Match: \"3\"", "");
        assert_eq!(late.problem(412, "precondition_failed")["applied"], "no");
        server.with_head("DELETE", target, "If-None-Match: \"4\"", "").problem(412, "precondition_failed");
    }
    server.with_head("DELETE", "/key/a", "If-Match: *", "").ok();
    let gone = server.with_head("DELETE", "/v1/kv/a", "If-Match: *", "");
    gone.problem(412, "precondition_failed");
    assert_eq!(gone.header("etag"), None, "an absent key has no tag");
}

/// `If-None-Match: *` creates and never replaces.
#[test]
fn create_only() {
    let server = TestServer::start();
    server.with_head("PUT", "/v1/kv/a", "If-None-Match: *", "1").ok();
    let taken = server.with_head("PUT", "/v1/kv/a", "If-None-Match: *", "2");
    taken.problem(412, "precondition_failed");
    assert_eq!(taken.header("etag"), Some("\"2\""));
    assert_eq!(server.fake.value(b"a").unwrap(), b"1");
}

/// A repeated request gets the stored answer and is not applied again. A different request with the same key is
/// refused.
#[test]
fn idempotency_keys() {
    let server = TestServer::start();
    let name = "Idempotency-Key: order-1";
    for _ in 0..2 {
        assert_eq!(server.with_head("PUT", "/v1/kv/a", name, "1").ok()["revision"], 2);
    }
    let reused = server.with_head("PUT", "/v1/kv/a", name, "2").problem(422, "idempotency_key_reused");
    assert_eq!((reused["applied"].as_str(), reused["revision"].as_u64()), (Some("no"), Some(2)));
    let reused = server.with_head("POST", "/key", name, r#"{"b":"1"}"#);
    reused.problem(422, "idempotency_key_reused");
    server.with_head("DELETE", "/key/a", name, "").problem(422, "idempotency_key_reused");

    let name = "Idempotency-Key: pairs";
    assert_eq!(server.with_head("POST", "/key", name, r#"{"x":"1","y":"2"}"#).ok()["revision"], 3);
    let again = server.with_head("POST", "/key", name, "{\"y\":\"2\",\n\"x\":\"1\"}");
    assert_eq!(again.ok()["revision"], 3, "another order of the same pairs is the same request");

    let both = "If-Match: \"2\"\r\nIdempotency-Key: both";
    for _ in 0..2 {
        assert_eq!(server.with_head("PUT", "/v1/kv/a", both, "3").ok()["revision"], 4);
    }
    let stale = "If-Match: \"2\"\r\nIdempotency-Key: stale";
    for _ in 0..2 {
        let refused = server.with_head("PUT", "/v1/kv/a", stale, "4");
        assert_eq!(refused.problem(412, "precondition_failed")["revision"], 4);
    }
    for _ in 0..2 {
        let deleted = server.with_head("DELETE", "/v1/kv/a", "Idempotency-Key: gone", "");
        assert_eq!(deleted.ok(), serde_json::json!({"deleted": true, "revision": 5}));
    }
}

#[test]
fn a_retry_after_its_response_was_discarded_is_unknown_and_changes_nothing() {
    let server = TestServer::start();
    server.fake.commit(Command::RaiseVersion { to: version::DISCARDED_KEYS });
    let requests = [
        ("PUT", "/v1/kv/a", "1"),
        ("PUT", "/v1/kv/leased?ttl=1h", "1"),
        ("POST", "/v1/incr/count", ""),
        ("POST", "/v1/incr/window?ttl=1h", ""),
        ("POST", "/v1/move?key=a&to=b", ""),
        ("POST", "/v1/leases", r#"{"ttl": "1h"}"#),
        ("DELETE", "/v1/kv/b", ""),
    ];
    let send_all = || {
        let requests = requests.iter().enumerate();
        requests.map(|(n, (method, path, body))| {
            server.with_head(method, path, &format!("Idempotency-Key: k{n}"), body)
        })
    };
    send_all().for_each(|first| drop(first.ok()));

    let absent = Write::Delete { key: Key::new("absent").unwrap() };
    let mut revision = 0;
    for n in 0..102_000 {
        let key = IdempotencyKey::new(format!("other-{n}")).unwrap();
        let write = ConditionalWrite::new(absent.clone(), Vec::new(), Some(key));
        revision = server.fake.commit(Command::ConditionalWrite(write.into())).applied.revision;
    }

    for retry in send_all().chain(send_all()) {
        assert_eq!(retry.problem(504, "outcome_unknown")["applied"], "unknown");
    }
    assert_eq!(server.put("/v1/kv/next", "").ok()["revision"], revision + 1);
}

/// A malformed header is refused by name on every write, and nothing is written.
#[test]
fn malformed_preconditions() {
    let server = TestServer::start();
    let long = "k".repeat(129);
    for (name, value) in [
        ("if-match", "W/1"),
        ("if-match", "1"),
        ("if-none-match", "\"x\""),
        ("if-none-match", "*, \"1\""),
        ("idempotency-key", ""),
        ("idempotency-key", "a b"),
        ("idempotency-key", &long),
    ] {
        for (method, target) in
            [("PUT", "/v1/kv/a"), ("DELETE", "/v1/kv/a"), ("DELETE", "/key/a"), ("POST", "/key")]
        {
            let answer = server.with_head(method, target, &format!("{name}: {value}"), r#"{"a":"1"}"#);
            let problem = answer.problem(400, "invalid_parameter");
            assert_eq!(problem["applied"], "no");
            assert!(problem["detail"].as_str().unwrap().contains(name), "{problem}");
        }
    }
    for condition in ["If-Match: \"1\"", "If-Match: *", "If-None-Match: *", "If-None-Match: \"1\""] {
        let problem =
            server.with_head("POST", "/key", condition, r#"{"a":"1"}"#).problem(400, "invalid_parameter");
        assert!(problem["detail"].as_str().unwrap().contains("does not support conditions"), "{problem}");
    }
    assert_eq!(server.fake.keys(), 0);
}

/// An unknown outcome comes with advice for the client.
#[test]
fn unknown_outcomes() {
    let server = TestServer::start();
    for (head, named) in [("X: y", "only a write with"), ("Idempotency-Key: k", "at most once")] {
        server.fake.react(None, Reaction::Refuse(ProposeError::Unknown { reason: "lost".into() }));
        let problem = server.with_head("PUT", "/v1/kv/a", head, "1").problem(504, "outcome_unknown");
        assert_eq!(problem["applied"], "unknown");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("Idempotency-Key") && detail.contains(named), "{detail}");
    }
}
