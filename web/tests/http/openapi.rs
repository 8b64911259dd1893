//! The OpenAPI document describes the server's real answers.

use serde_json::{json, Value};

use crate::leases::grant;
use crate::server::TestServer;

/// Differences between `value` and `schema`.
fn mismatches(document: &Value, schema: &Value, value: &Value, place: &str) -> Vec<String> {
    if let Some(reference) = schema["$ref"].as_str() {
        let named = document.pointer(reference.trim_start_matches('#')).unwrap();
        return mismatches(document, named, value, place);
    }
    let mut found = Vec::new();
    let is = |kind: &Value| match kind.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("{place}: type {other}"),
    };
    let typed = match &schema["type"] {
        Value::Null => true,
        Value::Array(kinds) => kinds.iter().any(is),
        kind => is(kind),
    };
    let one_of = schema["enum"].as_array().is_none_or(|values| values.contains(value));
    let constant = schema.get("const").is_none_or(|constant| constant == value);
    if !(typed && one_of && constant) {
        found.push(format!("{place}: {value} is not {schema}"));
    }
    for name in schema["required"].as_array().filter(|_| !value.is_null()).into_iter().flatten() {
        if value.get(name.as_str().unwrap()).is_none() {
            found.push(format!("{place}: no {name}"));
        }
    }
    if let (Some(fields), Some(described)) = (value.as_object(), schema["properties"].as_object()) {
        for (name, field) in fields {
            let place = format!("{place}.{name}");
            match described.get(name) {
                Some(schema) => found.extend(mismatches(document, schema, field, &place)),
                None => found.push(format!("{place} is not described")),
            }
        }
    }
    for item in value.as_array().into_iter().flatten() {
        found.extend(mismatches(document, &schema["items"], item, &format!("{place}[]")));
    }
    found
}

fn document(server: &TestServer) -> Value {
    server.conn().call("GET", "/openapi.json", "", None).ok()
}

/// The router responds with 405 if a row of the table of routes has no handler.
#[test]
fn every_read_has_a_handler() {
    let server = TestServer::start();
    for (pattern, methods) in document(&server)["paths"].as_object().unwrap() {
        let response = server.conn().call("HEAD", &pattern.replace(['{', '}'], ""), "", None);
        assert_eq!(response.status == 405, methods.get("get").is_none(), "{pattern}");
    }
}

#[test]
fn answers_are_as_described() {
    let server = TestServer::start();
    assert_eq!(document(&server)["openapi"], "3.1.0");
    server.put("/v1/kv/bytes", [0xff, 0xfe]).ok();
    let calls = [
        ("POST", "/key", "/key", r#"{"user1":"batman"}"#),
        ("GET", "/key/user1", "/key/{key}", ""),
        ("PUT", "/v1/kv/a", "/v1/kv/{key}", "1"),
        ("GET", "/v1/kv", "/v1/kv", ""),
        ("DELETE", "/v1/kv/a", "/v1/kv/{key}", ""),
        ("DELETE", "/key/user1", "/key/{key}", ""),
        ("PUT", "/v1/quotas?prefix=q", "/v1/quotas", r#"{"keys_max":1}"#),
        ("GET", "/v1/quotas", "/v1/quotas", ""),
        ("DELETE", "/v1/quotas?prefix=q", "/v1/quotas", ""),
        ("PUT", "/v1/kv/a?ack=leader", "/v1/kv/{key}", "1"),
        (
            "POST",
            "/v1/txn",
            "/v1/txn",
            r#"{"then":[{"get":{"prefix":""}},{"delete":{"key":"a"}},{"txn":{}}]}"#,
        ),
        ("DELETE", "/v1/kv?prefix=b", "/v1/kv", ""),
        ("GET", "/v1/diff?from=3&limit=1", "/v1/diff", ""),
        ("GET", "/v1/history?key=a&limit=1", "/v1/history", ""),
        ("GET", "/v1/usage", "/v1/usage", ""),
        ("POST", "/v1/undo?all=true&to=3", "/v1/undo", ""),
        ("POST", "/v1/compact", "/v1/compact", r#"{"revision":2}"#),
        ("GET", "/status", "/status", ""),
        ("GET", "/v1/members", "/v1/members", ""),
        ("GET", "/v1/events", "/v1/events", ""),
        ("POST", "/v1/faults", "/v1/faults", r#"{"kind":"fsync_delay","delay":"5ms"}"#),
        ("GET", "/v1/faults", "/v1/faults", ""),
        ("DELETE", "/v1/faults", "/v1/faults", ""),
        ("GET", "/v1/kv/absent", "/v1/kv/{key}", ""),
        ("POST", "/v1/leader", "/v1/leader", r#"{"name":7}"#),
    ];
    check_answers(&server, &calls);
    let tokens = [
        ("POST", "/v1/tokens", "/v1/tokens", r#"{"name":"a","read":["p"],"join":true}"#),
        ("GET", "/v1/tokens", "/v1/tokens", ""),
        ("DELETE", "/v1/tokens/a", "/v1/tokens/{name}", ""),
        ("DELETE", "/v1/tokens/a", "/v1/tokens/{name}", ""),
    ];
    check_answers(&TestServer::secure(|_, _| ()), &tokens);
    let newer = [
        ("POST", "/v1/incr/a/n", "/v1/incr/{key}", ""),
        ("POST", "/v1/txn", "/v1/txn", r#"{"then":[{"incr":{"key":"a/n"}}]}"#),
        ("POST", "/v1/copy?prefix=a&to=b", "/v1/copy", ""),
        ("POST", "/v1/move?key=b/n&to=c&dry_run=true", "/v1/move", ""),
        ("GET", "/v1/kv?separator=/", "/v1/kv", ""),
        ("GET", "/v1/search?text=n", "/v1/search", ""),
        ("GET", "/v1/log?limit=1", "/v1/log", ""),
        ("GET", "/v1/history?key=a/n", "/v1/history", ""),
    ];
    check_answers(&TestServer::secure(|_, _| ()).upgraded(), &newer);
}

#[test]
fn leases_and_locks_are_as_described() {
    let server = TestServer::start();
    let lease = grant(&server);
    let path = format!("/v1/leases/{lease}");
    let calls = [
        ("POST", "/v1/leases", "/v1/leases", r#"{"ttl":"5s"}"#),
        ("PUT", "/v1/kv/a?ttl=5s", "/v1/kv/{key}", "1"),
        ("GET", "/v1/locks/a", "/v1/locks/{name}", ""),
        ("POST", "/v1/locks/a", "/v1/locks/{name}", r#"{"ttl":"5s"}"#),
        ("GET", "/v1/locks/a", "/v1/locks/{name}", ""),
        ("PUT", "/v1/kv/b/plain", "/v1/kv/{key}", "1"),
        ("GET", "/v1/locks/b", "/v1/locks/{name}", ""),
        ("DELETE", "/v1/locks/a?lease=1", "/v1/locks/{name}", ""),
        ("GET", "/v1/kv", "/v1/kv", ""),
        ("GET", "/v1/diff?from=1", "/v1/diff", ""),
        ("POST", "/v1/txn", "/v1/txn", r#"{"then":[{"get":{"key":"a"}}]}"#),
        ("GET", "/v1/leases", "/v1/leases", ""),
        ("POST", &format!("{path}/keepalive"), "/v1/leases/{id}/keepalive", ""),
        ("GET", &path, "/v1/leases/{id}", ""),
        ("DELETE", &path, "/v1/leases/{id}", ""),
    ];
    check_answers(&server, &calls);
}

/// Each call has a method, a target, the path in the document, and a body.
pub fn check_answers(server: &TestServer, calls: &[(&str, &str, &str, &str)]) {
    let document = document(server);
    for &(method, target, path, body) in calls {
        let body = (!body.is_empty()).then_some(body.as_bytes());
        let answer = server.call(method, target, "", body);
        let operation = &document["paths"][path][method.to_ascii_lowercase()];
        let responses = &operation["responses"];
        let response = responses.get(answer.status.to_string()).unwrap_or(&responses["default"]);
        let reference = response["$ref"].as_str().map(|reference| reference.trim_start_matches('#'));
        let response = reference.map_or(response, |pointer| document.pointer(pointer).unwrap());
        let media = answer.header("content-type").unwrap();
        let schema = &response["content"][media]["schema"];
        assert!(schema.is_object(), "{method} {target}: {} {media} is not in {operation}", answer.status);
        assert!(answer.body.ends_with(b"}\n"), "{method} {target}: JSON ends with one newline");
        let value = answer.json();
        let found = mismatches(&document, schema, &value, "");
        assert!(found.is_empty(), "{method} {target}: {found:#?}\n{value}");
    }
}

/// The comparison itself finds differences.
#[test]
fn mismatches_are_found() {
    let document = document(&TestServer::start());
    let schema = json!({"$ref": "#/components/schemas/Deleted"});
    let found = |value: Value| mismatches(&document, &schema, &value, "").len();
    assert_eq!(found(json!({"deleted": true, "revision": 1})), 0);
    assert_eq!(found(json!({"deleted": 1, "revision": 1})), 1);
    assert_eq!(found(json!({"deleted": true})), 1);
    assert_eq!(found(json!({"deleted": true, "revision": 1, "more": 1})), 1);
    assert_eq!(found(json!([])), 3);
}
