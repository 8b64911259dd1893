//! `/v1/leases`, and keys that have a lease. The leases of the fake node never expire.

use serde_json::{json, Value};

use crate::access::grants;
use crate::client::Answer;
use crate::server::TestServer;

pub const TTL: &[u8] = br#"{"ttl":"30s"}"#;

pub fn lease_of(answer: Answer) -> String {
    answer.ok()["lease"].as_str().unwrap().to_owned()
}

pub fn grant(server: &TestServer) -> String {
    lease_of(server.post("/v1/leases", TTL))
}

pub fn lease_count(server: &TestServer) -> usize {
    server.get("/v1/leases").ok()["leases"].as_array().unwrap().len()
}

#[test]
fn revoking_deletes_the_attached_keys_in_one_revision() {
    let server = TestServer::start();
    let lease = grant(&server);
    let path = format!("/v1/leases/{lease}");
    for key in ["a", "%FF", "detached"] {
        assert_eq!(
            server.put(&format!("/v1/kv/{key}?lease={lease}"), "1").header("vault-lease"),
            Some(&*lease)
        );
    }
    let revision = server.put("/v1/kv/detached", "2").ok()["revision"].as_u64().unwrap();
    assert_eq!(server.get("/v1/kv/a").header("vault-lease"), Some(&*lease));
    assert_eq!(server.get("/v1/kv/detached").header("vault-lease"), None);
    assert_eq!(server.get("/v1/kv").ok()["items"][0]["lease"], lease);
    assert_eq!(server.get(&path).ok()["keys"], json!([{"key": "a"}, {"key_base64": "/w=="}]));
    assert_eq!(server.post(&format!("{path}/keepalive"), "").ok(), json!({"lease": lease, "ttl_ms": 30_000}));

    assert_eq!(server.delete(&path).ok(), json!({"revoked": true, "revision": revision + 1}));
    for answer in [
        server.get(&path),
        server.delete(&path),
        server.post(&format!("{path}/keepalive"), ""),
        server.put(&format!("/v1/kv/a?lease={lease}"), "1"),
    ] {
        answer.problem(404, "lease_not_found");
    }
    assert_eq!(server.fake.keys(), 1);
}

#[test]
fn repeated_and_refused_writes_leave_no_extra_lease() {
    let server = TestServer::start();
    for (method, target) in [("POST", "/v1/leases"), ("PUT", "/v1/kv/a?ttl=30s")] {
        let send =
            || lease_of(server.call(method, target, &format!("Idempotency-Key: {method}\r\n"), Some(TTL)));
        assert_eq!(send(), send());
    }
    server
        .call("PUT", "/v1/kv/a?ttl=30s", "If-None-Match: *\r\n", Some(b"2"))
        .problem(412, "precondition_failed");
    assert_eq!(lease_count(&server), 2);
}

#[test]
fn ttl_is_rounded_up_and_mistakes_are_refused() {
    let server = TestServer::start();
    let with_ttl = |ttl: &str| server.post("/v1/leases", json!({ "ttl": ttl }).to_string());
    for ttl in ["0s", "30", "-1s", "9000000001s", ""] {
        with_ttl(ttl).problem(400, "invalid_parameter");
        server.put(&format!("/v1/kv/a?ttl={ttl}"), "").problem(400, "invalid_parameter");
    }
    for query in ["lease=", "lease=xyz", "lease=1&ttl=5s", "ttl=5s&ack=leader"] {
        server.put(&format!("/v1/kv/a?{query}"), "").problem(400, "invalid_parameter");
    }
    for query in ["limit=0", "limit=1001", "after=xyz"] {
        server.get(&format!("/v1/leases?{query}")).problem(400, "invalid_parameter");
    }
    server.call("DELETE", "/v1/leases/1", "If-Match: *\r\n", None).problem(400, "invalid_parameter");
    assert_eq!((server.fake.keys(), lease_count(&server)), (0, 0));
    assert_eq!(with_ttl("1001ms").ok()["ttl_ms"], 2_000);
    assert_eq!(with_ttl("9000000000s").ok()["ttl_ms"], 9_000_000_000_000_u64);
}

#[test]
fn pages_have_each_lease_once_with_its_first_keys() {
    let server = TestServer::start();
    let granted = [(); 3].map(|()| grant(&server));
    let set = |key| json!({"set": {"key": format!("k{key}"), "value": "", "lease": granted[0]}});
    server.post("/v1/txn", json!({"then": (0..9).map(set).collect::<Value>()}).to_string()).ok();
    let first = server.get("/v1/leases?limit=2").ok();
    let last = server.get(&format!("/v1/leases?after={}", first["next"].as_str().unwrap())).ok();
    let listed: Vec<_> =
        [&first, &last].into_iter().flat_map(|page| page["leases"].as_array().unwrap()).collect();
    assert_eq!((listed.len(), &last["next"]), (3, &Value::Null));
    for (lease, keys) in granted.iter().zip([8, 0, 0]) {
        let found = listed.iter().find(|found| found["lease"] == *lease).unwrap();
        assert_eq!((found["keys"].as_array().unwrap().len(), &found["more_keys"]), (keys, &json!(keys > 0)));
    }
}

#[test]
fn a_lease_belongs_to_its_token() {
    let server = TestServer::secure(|_, _| ());
    let [mut ada, mut bob, mut operator] = [("ada", "write"), ("bob", "write"), ("ops", "operator")]
        .map(|(name, kind)| server.conn_with(&server.token(name, grants(kind, name), None)));
    let lease = lease_of(ada.call("PUT", "/v1/kv/ada?ttl=30s", "", Some(b"")));
    let (path, keepalive) = (format!("/v1/leases/{lease}"), format!("/v1/leases/{lease}/keepalive"));
    bob.call("PUT", &format!("/v1/kv/bob?lease={lease}"), "", Some(b"")).ok();
    bob.call("GET", &path, "", None).problem(403, "forbidden");
    for other in [&mut bob, &mut operator] {
        other.call("POST", &keepalive, "", Some(b"")).problem(403, "forbidden");
        other.call("DELETE", &path, "", None).problem(403, "forbidden");
    }
    assert_eq!(ada.call("GET", &path, "", None).ok()["keys"], json!([{"key": "ada"}]));
    assert_eq!(operator.call("GET", &path, "", None).ok()["owner"], "ada");
    assert_eq!(operator.call("GET", "/v1/leases", "", None).ok()["leases"][0]["keys"], json!([]));
    ada.call("POST", &keepalive, "", Some(b"")).ok();
    server.post(&keepalive, "").ok();
    ada.call("DELETE", &path, "", None).ok();
}

#[test]
fn a_node_that_lags_still_renews_the_leases_of_tokens() {
    let server = TestServer::secure(|_, _| ());
    let mut ada = server.conn_with(&server.token("ada", grants("write", ""), None));
    let lease = lease_of(ada.call("POST", "/v1/leases", "", Some(TTL)));
    server.fake.set(|behavior| behavior.reads_hang = true);
    ada.call("POST", &format!("/v1/leases/{lease}/keepalive"), "", Some(b"")).ok();
}

#[test]
fn an_overloaded_node_still_renews_leases() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 1);
    let lease = grant(&server);
    server.fake.hold_batches();
    let mut waiting = server.conn();
    waiting.send("PUT", "/v1/kv/a?timeout=60s", "", Some(b""));
    server.until_in_flight(1);
    server.post("/v1/leases", TTL).problem(429, "overloaded");
    server.post(&format!("/v1/leases/{lease}/keepalive"), "").ok();
    server.fake.batch_permits.add_permits(1);
    waiting.read(false).ok();
}

#[test]
fn undo_leaves_out_leased_keys_only_if_asked() {
    let server = TestServer::start();
    let ended = server.put("/v1/kv/ended?ttl=30s", "");
    let revision = ended.ok()["revision"].take();
    server.delete(&format!("/v1/leases/{}", lease_of(ended))).ok();
    server.put("/v1/kv/live?ttl=30s", "").ok();
    server.put("/v1/kv/plain", "").ok();
    let undo = format!("/v1/undo?all=true&to={revision}");
    let problem = server.post(&undo, "").problem(409, "conflict");
    assert!(problem["detail"].as_str().unwrap().contains("skip_leased=true"), "{problem}");
    assert_eq!(server.fake.keys(), 2);
    let report = server.post(&format!("{undo}&skip_leased=true"), "").ok();
    assert!(report["complete"] == true && report["leased"] == 2, "{report}");
    assert!(server.fake.keys() == 1 && server.fake.value(b"live").is_some());
}

#[test]
fn undo_makes_a_key_permanent_again() {
    let server = TestServer::start().upgraded();
    for value in ["other", "blue"] {
        let revision = server.put("/v1/kv/color", "blue").ok()["revision"].take();
        server.put("/v1/kv/color?ttl=1h", value).ok();
        server.post(&format!("/v1/undo?prefix=color&to={revision}"), "").ok();
        let read = server.get("/v1/kv/color");
        assert_eq!((&read.body[..], read.header("vault-lease")), (&b"blue"[..], None), "{value}");
    }
}

#[test]
fn keys_that_are_written_again_and_again_keep_one_lease_each() {
    let server = TestServer::start().upgraded();
    let granted = grant(&server);
    for _ in 0..3 {
        server.put("/v1/kv/app/session?ttl=30m", "cart").ok();
        server.delete("/v1/kv/app/attempts").ok();
        server.post("/v1/incr/app/attempts?ttl=30m", "").ok();
        server.put(&format!("/v1/kv/app/service?lease={granted}"), "up").ok();
        assert_eq!(lease_count(&server), 3);
    }
    server.delete("/v1/kv?prefix=app/").ok();
    assert_eq!(lease_count(&server), 1);
    server.get(&format!("/v1/leases/{granted}")).ok();
}
