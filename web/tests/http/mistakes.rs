//! Typical mistakes change nothing, and the answer says what to do.

use crate::server::TestServer;

#[test]
fn parameters_that_must_not_be_ignored_are_refused() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "old").ok();
    for (method, target, expected) in [
        ("PUT", "/v1/kv/a?cas=0", ["\"cas\"", "If-None-Match"]),
        ("PUT", "/v1/kv/a?acquire=", ["\"acquire\"", "for locks, use /v1/locks/{name}"]),
        ("POST", "/key?timeout=1s&%74tl=5s", ["\"ttl\"", "POST /key"]),
        ("PUT", "/v1/kv/a?x=1&revision=9", ["\"revision\"", "PUT /v1/kv/{key}"]),
        ("PUT", "/v1/kv/a?prevValue=old", ["\"prevValue\"", "If-Match"]),
        ("DELETE", "/v1/kv/a?recurse", ["\"recurse\"", "?prefix="]),
        ("GET", "/v1/kv?prefx=b", ["\"prefx\"", "accepts prefix"]),
        ("DELETE", "/v1/kv?prefix=a&limit=0", ["\"limit\"", "DELETE /v1/kv"]),
    ] {
        let body = matches!(method, "PUT" | "POST").then_some(&br#"{"a":"new"}"#[..]);
        let problem = server.call(method, target, "", body).problem(400, "invalid_parameter");
        let detail = problem["detail"].as_str().unwrap();
        assert!(expected.iter().all(|part| detail.contains(part)), "{target}: {detail}");
        assert_eq!(problem["applied"] == "no", method != "GET", "{target}");
    }
    assert_eq!(server.fake.value(b"a").unwrap(), b"old");
}

#[test]
fn harmless_parameters_are_ignored_and_named() {
    let server = TestServer::start();
    for (method, target, status, named) in [
        ("PUT", "/v1/kv/a?min_revision=9&consistency=stale", 200, Some("min_revision, consistency")),
        ("GET", "/key/a?_=1735000000", 200, Some("_")),
        ("GET", "/key/a?consistency=stale", 200, None),
        ("GET", "/key/b?ack=leader&limit=x", 404, Some("ack, limit")),
        ("GET", "/status?x=1&pretty", 200, Some("x, pretty")),
        ("GET", "/?utm=1", 200, Some("utm")),
        ("GET", "/metrics?from=balancer", 200, Some("from")),
    ] {
        let answer = server.call(method, target, "", (method == "PUT").then_some(&b"v"[..]));
        assert_eq!((answer.status, answer.header("vault-ignored-parameters")), (status, named), "{target}");
    }
}

#[test]
fn probes_and_metrics_ignore_unknown_parameters() {
    let server = TestServer::start();
    for path in ["/livez", "/readyz", "/metrics"] {
        assert_ne!(server.get(&format!("{path}?from=balancer")).status, 400, "{path}");
    }
}

#[test]
fn wrong_method_for_a_key_names_the_right_route() {
    let server = TestServer::start();
    for (method, target) in [("PUT", "/key/foo"), ("POST", "/key/foo"), ("POST", "/v1/kv/foo")] {
        let problem = server.call(method, target, "", Some(b"bar")).problem(405, "method_not_allowed");
        assert!(problem["detail"].as_str().unwrap().ends_with("PUT \"/v1/kv/foo\""), "{problem}");
    }
}
