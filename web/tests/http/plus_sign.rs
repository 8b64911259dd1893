//! A `+` in a parameter, which a library sends for a space and a person for a plus.

use vaultdb_kv::Grants;

use crate::server::TestServer;

const KEYS: &str = r#"{"a b/x":"space","a+b/x":"plus","a b+/x":"both","c++/x":"typed","my app/x":"form"}"#;

#[test]
fn a_plus_is_a_space_only_in_a_form_and_otherwise_gets_a_warning() {
    let server = TestServer::start();
    server.post("/key", KEYS).ok();
    for (prefix, value, warns) in [
        ("a+b%2F", "space", false),
        ("a+b%2f", "space", false),
        ("a%20b/", "space", false),
        ("a%2Bb%2F", "plus", false),
        ("a+b%2B", "both", false),
        ("a%20b+%2F", "both", true),
        ("a+b", "plus", true),
        ("c++/", "typed", true),
    ] {
        let answer = server.get(&format!("/v1/kv?prefix={prefix}"));
        assert_eq!(answer.ok()["items"][0]["value"], value, "{prefix}");
        assert_eq!(
            answer.header("vault-warning").is_some_and(|text| text.contains("%20")),
            warns,
            "{prefix}"
        );
    }
    assert_eq!(server.get("/v1/kv/a+b%2Fx").body, b"plus", "a path is no form");
    for (text, count) in [("a+b", 3), ("a%20b", 2), ("a%2Bb", 1)] {
        assert_eq!(
            server.get(&format!("/v1/search?text={text}")).ok()["items"].as_array().unwrap().len(),
            count
        );
    }
}

#[test]
fn a_change_is_refused_if_its_other_reading_matches_keys() {
    let server = TestServer::start();
    server.post("/key", KEYS).ok();
    for (method, target) in [
        ("DELETE", "/v1/kv?prefix=a+b%2F"),
        ("DELETE", "/v1/kv?prefix=a+b/"),
        ("DELETE", "/v1/kv?prefix=my+app"),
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
