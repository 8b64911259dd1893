//! `POST /v1/txn` and `DELETE /v1/kv?prefix=`.

use serde_json::{json, Value};
use vaultdb_kit::fake_node::Reaction;
use vaultdb_kv::{Grants, ReadError};

use crate::client::Answer;
use crate::server::TestServer;

fn txn(server: &TestServer, body: Value) -> Answer {
    server.post("/v1/txn", body.to_string())
}

fn set(key: &str, value: &str) -> Value {
    json!({"set": {"key": key, "value": value}})
}

#[test]
fn comparisons_choose_the_branch() {
    let server = TestServer::start();
    server.post("/key", r#"{"a":"1","tmp/1":"","tmp/2":""}"#).ok();
    let body = json!({
        "if": [{"key": "a", "revision": 2}],
        "then": [set("a", "2"), {"delete": {"prefix": "tmp/"}}],
        "else": [{"get": {"key": "a"}}, {"txn": {"then": [{"get": {"prefix": "", "limit": 0}}]}}],
    });
    let first = txn(&server, body.clone());
    assert_eq!(first.text(), "{\"succeeded\":true,\"revision\":3,\"results\":[{},{\"deleted\":2}]}\n");
    let item = json!({"key": "a", "value": "2", "revision": 3, "created": 2, "version": 2});
    let results =
        json!([{"items": [item], "count": 1}, {"succeeded": true, "results": [{"items": [], "count": 1}]}]);
    assert_eq!(txn(&server, body).ok(), json!({"succeeded": false, "revision": 3, "results": results}));
}

#[test]
fn each_property_can_be_compared() {
    let server = TestServer::start();
    for key in ["p/b", "p/a", "p/a"] {
        server.put(&format!("/v1/kv/{key}"), "m").ok();
    }
    for (compare, holds) in [
        (json!({"key": "p/a", "revision": 4}), true),
        (json!({"key": "p/a", "created": 3}), true),
        (json!({"key": "p/a", "version": 2, "is": "!="}), false),
        (json!({"key": "p/a", "value": "n", "is": "<"}), true),
        (json!({"key": "p/a", "value": "n", "is": ">"}), false),
        (json!({"key": "p/a", "exists": true}), true),
        (json!({"key": "p/a", "exists": false}), false),
        (json!({"key": "none", "exists": true, "is": "!="}), true),
        (json!({"key": "none", "revision": 0}), true),
        (json!({"key": "none", "value": "m", "is": "!="}), false),
        (json!({"prefix": "p/", "value": "m"}), true),
        (json!({"prefix": "p/", "revision": 4, "is": "<"}), false),
        (json!({"prefix": "q/", "exists": true}), false),
    ] {
        assert_eq!(txn(&server, json!({"if": [compare]})).ok()["succeeded"], holds, "{compare}");
    }
    assert_eq!(server.fake.commands_sent(), 3, "reads skip the log");
}

#[test]
fn keys_and_values_keep_every_byte() {
    let server = TestServer::start();
    let braces = "\"{[\\".repeat(9_000);
    let binary = json!({"set": {"key_base64": "/wA=", "value_base64": "/g=="}});
    let answer =
        txn(&server, json!({"then": [binary, set("a", &braces), {"get": {"prefix_base64": "/w=="}}]}));
    let item =
        json!({"key_base64": "/wA=", "value_base64": "/g==", "revision": 2, "created": 2, "version": 1});
    assert_eq!(answer.ok()["results"][2]["items"], json!([item]));
    assert_eq!(
        (server.fake.value(b"\xff\0"), server.fake.value(b"a")),
        (Some(vec![0xfe]), Some(braces.into()))
    );
}

#[test]
fn mistakes_are_named_and_nothing_is_applied() {
    let server = TestServer::start();
    for (body, named) in [
        (r#"{"iff":[]}"#, "iff"),
        (r#"{"if":[],"if":[]}"#, "duplicate"),
        (r#"{"if":[{"key":"a","revison":1}]}"#, "revison"),
        (r#"{"if":[{"key":"a","revision":null}]}"#, "if[0]: give exactly one"),
        (r#"{"if":[{"key":"a","revision":1,"version":1}]}"#, "exactly one"),
        (r#"{"if":[{"key":"a","revision":1,"is":">="}]}"#, "must be ="),
        (r#"{"if":[{"key":"a","exists":true,"is":"<"}]}"#, "with exists"),
        (r#"{"then":[{"put":{}}]}"#, "put"),
        (r#"{"then":[{"set":{"key":"a"}}]}"#, "a value"),
        (r#"{"then":[{"set":{"key":"a","value":"","tll":1}}]}"#, "tll"),
        (r#"{"then":[{"get":{"key":"a"},"delete":{"key":"a"}}]}"#, "column"),
        (r#"{"then":[{"get":{"key_base64":"!"}}]}"#, "not base64"),
        (r#"{"else":[{"get":{"key":"a"}},{"delete":{}}]}"#, "else[1]: give either"),
        (r#"{"then":[{"set":{"key":"a","value":""}},{"delete":{"all":true}}]}"#, "sets and deletes"),
    ] {
        let problem = server.post("/v1/txn", body).problem(400, "invalid_json");
        assert!(
            problem["detail"].as_str().unwrap().contains(named) && problem["applied"] == "no",
            "{problem}"
        );
    }
    txn(&server, json!({"then": vec![json!({"delete": {"key": "a"}}); 129]})).problem(413, "batch_too_large");
    txn(&server, json!({"if": vec![json!({}); 9_000]})).problem(413, "batch_too_large");
    txn(&server, json!({"then": [set("a", &"x".repeat((1536 << 10) + 1))]})).problem(413, "value_too_large");
    server.post("/v1/txn?ack=leader", "{}").problem(400, "invalid_parameter");
    server.call("POST", "/v1/txn", "If-Match: *\r\n", Some(b"{}")).problem(400, "invalid_parameter");
    assert_eq!(server.fake.commands_sent(), 0);
}

#[test]
fn a_repetition_gets_the_results_that_the_first_attempt_could_not_read() {
    let server = TestServer::start();
    let send = |value| {
        let body = json!({"then": [set("a", value), {"get": {"key": "a"}}]}).to_string();
        server.call("POST", "/v1/txn", "Idempotency-Key: k\r\n", Some(body.as_bytes()))
    };
    server.fake.set(|behavior| behavior.read_errors = vec![ReadError::Behind { revision: 1 }; 9].into());
    let problem = send("1").problem(504, "outcome_unknown");
    assert_eq!((&problem["applied"], &problem["revision"]), (&json!("unknown"), &json!(2)));
    server.fake.set(|behavior| behavior.read_errors.clear());
    server.put("/v1/kv/a", "later").ok();
    assert_eq!(send("1").ok()["results"][1]["items"][0]["value"], "1");
    send("2").problem(422, "idempotency_key_reused");
    assert_eq!(server.fake.value(b"a").unwrap(), b"later");
    server.fake.react(None, Reaction::Hang);
    server.delete("/v1/kv?prefix=a&timeout=1s").problem(504, "outcome_unknown");
}

#[test]
fn a_write_whose_results_are_too_large_is_not_called_unapplied() {
    let server = TestServer::with(|options, _| options.port.unsent_bytes_max = 0);
    server.put("/v1/kv/large", vec![b'x'; 1 << 20]).ok();
    // Beyond the limit of one answer, and beyond that of all unsent ones.
    for (reads, status, code) in [(21, 413, "batch_too_large"), (1, 429, "overloaded")] {
        let mut operations = vec![json!({"get": {"key": "large"}}); reads];
        txn(&server, json!({ "then": operations })).problem(status, code);
        operations.push(set("a", code));
        assert_eq!(
            txn(&server, json!({ "then": operations })).problem(504, "outcome_unknown")["applied"],
            "unknown"
        );
        assert_eq!(server.fake.value(b"a").unwrap(), code.as_bytes());
    }
}

#[test]
fn every_branch_needs_its_grants() {
    let server = TestServer::secure(|_, _| ());
    let grants = Grants { read: vec!["r/".into()], write: vec!["w/".into()], ..Grants::default() };
    let mut conn = server.conn_with(&server.token("app", grants, None));
    let mut send = |body: Value| conn.call("POST", "/v1/txn", "", Some(body.to_string().as_bytes()));
    send(json!({"if": [{"key": "secret", "value": "guess"}]})).problem(403, "forbidden");
    for operation in [
        set("r/a", ""),
        json!({"get": {"prefix": "r"}}),
        json!({"delete": {"prefix": "w"}}),
        json!({"txn": {"else": [{"get": {"key": "secret"}}]}}),
    ] {
        send(json!({"then": [set("w/a", "")], "else": [operation]})).problem(403, "forbidden");
    }
    assert_eq!(server.fake.keys(), 0);
    send(json!({"if": [{"prefix": "r/", "exists": false}], "then": [set("w/a", "")]})).ok();
}

#[test]
fn a_prefix_is_deleted_in_one_write() {
    let server = TestServer::start();
    server.post("/key", r#"{"a":"","a/":"","a/1":"","a0":""}"#).ok();
    for query in ["", "?prefix=", "?prefx=a/", "?prefix=a/&limit=1", "?prefix=a&prefix=b"] {
        assert_eq!(
            server.delete(&format!("/v1/kv{query}")).problem(400, "invalid_parameter")["applied"],
            "no"
        );
    }
    for (head, deleted) in [("Idempotency-Key: k\r\n", 2), ("Idempotency-Key: k\r\n", 2), ("", 0)] {
        let answer = server.call("DELETE", "/v1/kv?prefix=a/", head, None);
        assert_eq!(answer.ok(), json!({"deleted": deleted, "revision": 3}));
    }
    assert_eq!(server.fake.keys(), 2);
}
