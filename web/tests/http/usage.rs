//! `GET /v1/usage`.

use serde_json::json;

use crate::access::grants;
use crate::server::TestServer;

#[test]
fn parts_are_listed_largest_first_and_add_up_with_the_rest() {
    let server = TestServer::start();
    server.post("/key", r#"{"app/a/1":"12345","app/a/2":"","app/b":"1","app/gone":"","apple":""}"#).ok();
    server.put("/v1/kv/app/%FF", "12345").ok();
    for _ in 0..2 {
        server.put("/v1/kv/app/gone", "").ok();
    }
    server.delete("/v1/kv/app/gone").ok();
    let expected = json!({
        "revision": 6,
        "total": {"keys": 4, "bytes": 35, "writes": 8, "exact": true},
        "parts": [
            {"key": "app/a/", "folder": true, "keys": 2, "bytes": 19, "writes": 2, "exact": true},
            {"key_base64": "YXBwL/8=", "folder": false, "keys": 1, "bytes": 10, "writes": 1, "exact": true},
        ],
        "rest": {"keys": 1, "bytes": 6, "writes": 5},
        "unread": {"keys": 0, "bytes": 0},
        "window_ms": 3_600_000,
    });
    assert_eq!(server.get("/v1/usage?prefix=app/&limit=2&window=1h").ok(), expected);
    for (query, largest) in [
        ("", "app/"),
        ("prefix=app/&sort=writes", "app/gone"),
        ("separator=&exact=true&limit=1000", "app/a/1"),
        ("separator=pp&sort=keys", "app"),
    ] {
        assert_eq!(server.get(&format!("/v1/usage?{query}")).ok()["parts"][0]["key"], largest, "{query}");
    }
}

#[test]
fn mistakes_name_their_parameter() {
    let server = TestServer::start();
    let long = format!("separator={}", "/".repeat(17));
    for query in
        ["limit=0", "limit=1001", "sort=size", "window=5", "exact=1", "start=a", "seperator=:", &long]
    {
        let problem = server.get(&format!("/v1/usage?{query}")).problem(400, "invalid_parameter");
        assert!(problem["detail"].as_str().unwrap().contains(query.split('=').next().unwrap()), "{problem}");
    }
    server.get(&format!("/v1/usage?prefix={}", "a".repeat(4_096))).ok();
    server.get(&format!("/v1/usage?prefix={}", "a".repeat(4_097))).problem(413, "key_too_large");
}

#[test]
fn the_whole_prefix_must_be_readable() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("reader", grants("read", "app/"), None);
    for (prefix, status) in [("app/", 200), ("app/a", 200), ("app", 403), ("", 403)] {
        let answer = server.conn_with(&token).call("GET", &format!("/v1/usage?prefix={prefix}"), "", None);
        assert_eq!(answer.status, status, "{prefix}");
    }
}
