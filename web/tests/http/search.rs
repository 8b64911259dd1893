//! `GET /v1/search`, and listings of one level.

use serde_json::{json, Map, Value};
use vaultdb_kv::Grants;

use crate::client::Conn;
use crate::server::TestServer;

/// Writes the keys `PREFIX00000` and up, each with its number as its value.
pub fn fill(server: &TestServer, prefix: &str, count: usize) {
    for numbers in Vec::from_iter(0..count).chunks(128) {
        let pairs: Map<_, _> =
            numbers.iter().map(|n| (format!("{prefix}{n:05}"), json!(n.to_string()))).collect();
        server.post("/key", Value::Object(pairs).to_string()).ok();
    }
}

/// Returns the keys of all pages, with `|` between the pages.
fn pages(mut conn: Conn, target: &str) -> String {
    let (mut pages, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(next) = cursor {
        let page = conn.call("GET", &format!("{target}&cursor={next}"), "", None).ok();
        let keys: Vec<_> =
            page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap()).collect();
        pages.push(keys.join(" "));
        cursor = page["next"].as_str().map(str::to_owned);
    }
    pages.join("|")
}

#[test]
fn a_folder_stands_once_for_all_its_keys() {
    let server = TestServer::start();
    server
        .post(
            "/key",
            r#"{"a":"","a/":"","a//x":"","a/b":"","a/c/1":"","a/c/2":"","a0":"","b::c":"","gone/x":""}"#,
        )
        .ok();
    server.delete("/v1/kv/gone/x").ok();
    for (query, expected) in [
        ("/", "a a/ a0 b::c"),
        ("/&limit=1", "a|a/|a0|b::c"),
        ("/&limit=1&reverse=true", "b::c|a0|a/|a"),
        ("/&prefix=a/&limit=2", "a/ a//|a/b a/c/"),
        ("/&start=b&revision=2", "b::c gone/"),
        ("::&prefix=b", "b::"),
    ] {
        assert_eq!(pages(server.conn(), &format!("/v1/kv?separator={query}")), expected, "{query}");
    }
    let items = server.get("/v1/kv?separator=/&limit=2").ok()["items"].take();
    assert_eq!(
        items,
        json!([{"key": "a", "value": "", "revision": 2}, {"key": "a/", "revision": 0, "folder": true}])
    );
}

#[test]
fn a_search_finds_names_and_values_in_pages_of_bounded_work() {
    let server = TestServer::start();
    fill(&server, "b/", 20_000);
    server.post("/key", r#"{"cfg/DB_HOST":"x","url":"//$DB_HOST/","lower":"db_host"}"#).ok();
    assert_eq!(pages(server.conn(), "/v1/search?text=DB_HOST&keys_only=true"), "|cfg/DB_HOST url");
    assert_eq!(
        pages(server.conn(), "/v1/search?text=Db_&ignore_case=true&start=c&limit=2"),
        "cfg/DB_HOST lower|url"
    );
    server.get("/v1/search?text=").problem(400, "invalid_parameter");
}

#[test]
fn a_search_sees_only_what_its_caller_may_read() {
    let server = TestServer::secure(|_, _| ());
    server.post("/key", r#"{"a/1":"x","a/2":"x","b/1":"x","c/1":"x","d/1":"x"}"#).ok();
    let grants = Grants {
        read: vec!["c".into(), "a/1".into()],
        write: vec!["a/".into(), "d".into()],
        ..Grants::default()
    };
    let token = server.token("app", grants, None);
    assert_eq!(pages(server.conn_with(&token), "/v1/search?text=x&limit=2"), "a/1 a/2|c/1 d/1");
    let ask =
        |query: &str| server.conn_with(&token).call("GET", &format!("/v1/search?text=x&{query}"), "", None);
    ask("prefix=b").problem(403, "forbidden");
    let foreign = server.get("/v1/search?text=x&limit=2").ok();
    let rest = ask(&format!("limit=1&cursor={}", foreign["next"].as_str().unwrap())).ok();
    assert_eq!(rest["items"][0]["key"], "c/1", "the cursor of an admin gives no rights");
}
