//! Typical mistakes change nothing, and the answer says what to do.

use crate::server::TestServer;

#[test]
fn an_unknown_parameter_is_named_with_what_to_do_instead() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "old").ok();
    for (method, target, expected) in [
        ("PUT", "/v1/kv/a?cas=0", ["\"cas\"", "If-None-Match"]),
        ("PUT", "/v1/kv/a?if_absent=true", ["\"if_absent\"", "If-None-Match"]),
        ("PUT", "/v1/kv/a?id=2", ["\"id\"", "%3F"]),
        ("PUT", "/v1/kv/a?_=1", ["\"_\"", "accepts ack"]),
        ("PUT", "/v1/kv/a?consistency=stale", ["\"consistency\"", "accepts ack"]),
        ("POST", "/key?timeout=1s&%74tl=5s", ["\"ttl\"", "POST /key"]),
        ("PUT", "/v1/kv/a?revision=9", ["\"revision\"", "PUT /v1/kv/{key}"]),
        ("PUT", "/v1/kv/a?prevValue=old", ["\"prevValue\"", "If-Match"]),
        ("GET", "/v1/kv/a?recurse", ["\"recurse\"", "?prefix="]),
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
fn only_probes_metrics_and_the_page_ignore_unknown_parameters() {
    let server = TestServer::start();
    let document = server.get("/openapi.json").ok();
    for (pattern, operations) in document["paths"].as_object().unwrap() {
        let target = pattern.replace(['{', '}'], "") + "?harmless=1";
        let is_lenient = ["/livez", "/readyz", "/metrics", "/"].contains(&pattern.as_str());
        for method in operations.as_object().unwrap().keys().filter(|name| *name != "parameters") {
            let answer = server.call(&method.to_uppercase(), &target, "", None);
            let is_refused = answer.status == 400 && answer.text().contains("unknown query parameter");
            assert_eq!(is_refused, !is_lenient, "{method} {target}: {answer:?}");
        }
    }
}

#[test]
fn a_read_ignores_the_cache_buster() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    assert_eq!(server.get("/key/a?_=1735000000").ok()["a"], "1");
}

#[test]
fn no_change_takes_an_empty_prefix_for_all_keys() {
    let server = TestServer::start().upgraded();
    server.put("/v1/kv/a", "1").ok();
    for keys in
        ["", "prefix", "prefix=", "prefix=&all=false", "all=", "prefix=&all=true", "prefix=a&all=true"]
    {
        for (method, start, body) in [
            ("DELETE", "/v1/kv?", ""),
            ("POST", "/v1/undo?to=1&", ""),
            ("POST", "/v1/copy?to=b&", ""),
            ("POST", "/v1/move?to=b&", ""),
            ("PUT", "/v1/quotas?", r#"{"keys_max":0}"#),
            ("DELETE", "/v1/quotas?", ""),
        ] {
            let answer = server.call(method, &format!("{start}{keys}"), "", Some(body.as_bytes()));
            assert_eq!(answer.status, 400, "{method} {start}{keys}");
        }
    }
    for keys in
        ["", r#""prefix":"""#, r#""prefix_base64":"""#, r#""all":false"#, r#""prefix":"a","all":true"#]
    {
        let txn = format!(r#"{{"then":[{{"delete":{{{keys}}}}}]}}"#);
        server.post("/v1/txn", format!(r#"{{"then":[{{"txn":{txn}}}]}}"#)).problem(400, "invalid_json");
        server.post("/v1/txn", txn).problem(400, "invalid_json");
    }
    assert_eq!(server.fake.keys(), 1);
}

#[test]
fn the_word_all_means_all_keys() {
    let server = TestServer::start().upgraded();
    let revision = server.post("/key", r#"{"a":"1","z":"2"}"#).ok()["revision"].take();
    assert_eq!(server.delete("/v1/kv?all=true").ok()["deleted"], 2);
    server.post(&format!("/v1/undo?all=true&to={revision}"), "").ok();
    assert_eq!(
        server.post("/v1/txn", r#"{"then":[{"delete":{"all":true}}]}"#).ok()["results"][0]["deleted"],
        2
    );
    server.put("/v1/quotas?all=true", r#"{"keys_max":0}"#).ok();
    server.put("/v1/kv/a", "1").problem(409, "over_quota");
    assert_eq!(server.delete("/v1/quotas?all=true").ok()["existed"], true);
}

#[test]
fn wrong_method_for_a_key_names_the_right_route() {
    let server = TestServer::start();
    for (method, target) in [("PUT", "/key/foo"), ("POST", "/key/foo"), ("POST", "/v1/kv/foo")] {
        let problem = server.call(method, target, "", Some(b"bar")).problem(405, "method_not_allowed");
        assert!(problem["detail"].as_str().unwrap().ends_with("PUT \"/v1/kv/foo\""), "{problem}");
    }
}
