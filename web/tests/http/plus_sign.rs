//! A `+` in a parameter, which a library sends for a space and a person for a plus.

use serde_json::{json, Value};
use vaultdb_kv::Grants;

use crate::server::TestServer;

const KEYS: &str = r#"{"a b/x":"space","a+b/x":"plus","a b+/x":"both","c++/x":"typed","my app/x":"form"}"#;

/// Returns the first value of a listing, and the meaning that its warning names.
fn first_value(server: &TestServer, query: &str) -> (Value, Option<&'static str>) {
    let response = server.get(&format!("/v1/kv?{query}"));
    let meaning =
        response
            .header("vault-warning")
            .map(|text| if text.contains("as a space") { "space" } else { "plus" });
    (response.ok()["items"][0]["value"].clone(), meaning)
}

#[test]
fn a_plus_is_a_space_only_in_a_form_and_always_gets_a_warning() {
    let server = TestServer::start();
    server.post("/key", KEYS).ok();
    for (prefix, value, meaning) in [
        ("a+b%2F", "space", Some("space")),
        ("a+b%2f", "space", Some("space")),
        ("a%20b/", "space", None),
        ("a%2Bb%2F", "plus", None),
        ("a+b%2B", "both", Some("space")),
        ("a%20b+%2F", "both", Some("plus")),
        ("a+b", "plus", Some("plus")),
        ("c++/", "typed", Some("plus")),
        ("c++%2F", "typed", Some("plus")),
        ("my+app%2F", "form", Some("space")),
    ] {
        assert_eq!(first_value(&server, &format!("prefix={prefix}")), (json!(value), meaning), "{prefix}");
    }
    assert!(
        server.get("/v1/kv?prefix=c++/&limit=0").header("vault-warning").is_some(),
        "an error has it, too"
    );
    assert_eq!(server.get("/v1/kv/a+b%2Fx").body, b"plus", "a path is no form");
    for (text, count) in [("a+b", 3), ("a%20b", 2), ("a%2Bb", 1)] {
        assert_eq!(
            server.get(&format!("/v1/search?text={text}")).ok()["items"].as_array().unwrap().len(),
            count
        );
    }
}

/// A program that deletes what it lists, until the folder is empty, must not go on with the other folder.
#[test]
fn the_meaning_does_not_depend_on_the_keys() {
    let server = TestServer::start();
    server.put("/v1/kv/a+b/x", "plus").ok();
    assert_eq!(first_value(&server, "prefix=a+b%2F"), (Value::Null, Some("space")));
    assert_eq!(first_value(&server, "%70refix=a+b/"), (json!("plus"), Some("plus")));
}

#[test]
fn a_quota_is_removed_by_the_name_that_has_set_it() {
    let server = TestServer::start().upgraded();
    server.put("/v1/quotas?prefix=q+r%2F", r#"{"keys_max":1}"#).ok();
    server.put("/v1/kv/q+r/x", "").ok();
    assert_eq!(server.delete("/v1/quotas?prefix=q+r%2F").ok()["existed"], true);
}

#[test]
fn a_change_reads_two_plus_signs_as_such() {
    let server = TestServer::start().upgraded();
    server.post("/key", KEYS).ok();
    server.post("/v1/copy?prefix=c++%2F&to=g++%2F", "").ok();
    server.post("/v1/move?prefix=my+app%2F&to=our+app%2F", "").ok();
    assert_eq!(server.get("/v1/kv/g++/x").body, b"typed");
    assert_eq!(server.get("/v1/kv/our%20app/x").body, b"form");
    assert_eq!(server.delete("/v1/kv?prefix=c++%2F").ok()["deleted"], 1);
}

#[test]
fn an_undo_is_checked_against_the_keys_that_it_would_change() {
    let server = TestServer::start().upgraded();
    let revision = server.post("/key", KEYS).ok()["revision"].clone();
    let undo = |prefix: &str| server.post(&format!("/v1/undo?prefix={prefix}&to={revision}"), "");
    server.delete("/v1/kv/a%20b/x").ok();
    undo("a+b/").problem(400, "invalid_parameter");
    // The key with a plus exists, but has not changed.
    assert_eq!(undo("a+b%2F").ok()["parts"][0]["restored"], 1);
}

#[test]
fn a_change_is_refused_if_its_other_reading_matches_keys() {
    let server = TestServer::start().upgraded();
    server.post("/key", KEYS).ok();
    server.put("/v1/kv/me+tag/x", "plus").ok();
    for (method, target) in [
        ("DELETE", "/v1/kv?prefix=a+b%2F"),
        ("DELETE", "/v1/kv?prefix=a+b/"),
        ("DELETE", "/v1/kv?prefix=my+app"),
        ("DELETE", "/v1/kv?prefix=me+tag%2F"),
        ("POST", "/v1/move?prefix=a+b/&to=z/"),
        ("POST", "/v1/copy?key=a+b%2Fx&to=z"),
        ("POST", "/v1/move?key=c++/x&to=a+b/x&overwrite=true"),
        ("POST", "/v1/undo?prefix=a+b/&to=1"),
    ] {
        let problem = server.call(method, target, "", None).problem(400, "invalid_parameter");
        assert!(problem["detail"].as_str().unwrap().contains("%20"), "{problem}");
    }
    server.put("/v1/quotas?prefix=my+app/", r#"{"keys_max":1}"#).problem(400, "invalid_parameter");
    for prefix in ["c++/", "my+app%2F", "a%20b/", "a+b/"] {
        assert_eq!(server.delete(&format!("/v1/kv?prefix={prefix}")).ok()["deleted"], 1, "{prefix}");
    }
}

#[test]
fn no_refusal_reveals_the_keys_of_others() {
    let server = TestServer::secure(|_, _| ());
    server.post("/key", KEYS).ok();
    let token = server.token("app", Grants { write: vec!["a+b/".into()], ..Grants::default() }, None);
    assert_eq!(server.conn_with(&token).call("DELETE", "/v1/kv?prefix=a+b/", "", None).ok()["deleted"], 1);
}
