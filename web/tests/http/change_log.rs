//! `GET /v1/log`.

use serde_json::{json, Value};
use vaultdb_kv::{Command, Key};

use crate::access::grants;
use crate::search::fill;
use crate::server::TestServer;

/// Returns the revisions of all pages, and the last page.
fn revisions(server: &TestServer, query: &str) -> (Vec<u64>, Value) {
    let (mut found, mut page) = (Vec::new(), json!({"next": format!("/v1/log?{query}")}));
    while let Some(next) = page["next"].as_str() {
        page = server.get(next).ok();
        found.extend(
            page["entries"].as_array().unwrap().iter().map(|entry| entry["revision"].as_u64().unwrap()),
        );
    }
    (found, page)
}

#[test]
fn pages_have_each_wanted_revision_once_and_say_where_the_history_ends() {
    let server = TestServer::start();
    for revision in 2..=200 {
        server.put(&format!("/v1/kv/{}/k", revision % 2), "").ok();
    }
    let even =
        |from: u64, to: u64| (from..=to).rev().filter(|revision| revision % 2 == 0).collect::<Vec<_>>();
    for limit in [1, 32, 33, 1_000] {
        assert_eq!(revisions(&server, &format!("prefix=0/&limit={limit}")).0, even(2, 200));
    }
    assert_eq!(revisions(&server, "prefix=0/&since=10&before=100&limit=7").0, even(11, 99));
    server.post("/v1/compact", r#"{"revision":150}"#).ok();
    let (found, last) = revisions(&server, "prefix=0/&since=10&limit=7");
    assert_eq!((found, &last["compacted_before"]), (even(150, 200), &json!(150)));
}

#[test]
fn only_newer_revisions_have_authors_and_only_readable_keys_are_shown() {
    let server = TestServer::secure(|_, _| ());
    // Old releases have written commands without an author.
    server.fake.commit(Command::Set { pairs: vec![(Key::new("a/00099").unwrap(), Vec::new().into())] });
    fill(&server, "a/", 100);
    server.post("/key", r#"{"0":"","a/00099":"","b":""}"#).ok();
    server.put("/v1/kv/b", "").ok();
    assert_eq!((revisions(&server, "by=admin").0, revisions(&server, "by=adm").0), (vec![5, 4, 3], vec![]));

    let mut reader = server.conn_with(&server.token("reader", grants("read", "a/"), None));
    let page = reader.call("GET", "/v1/log", "", None).ok();
    let brief =
        |entry: &Value| json!([entry["author"], entry["keys"].as_array().unwrap().len(), entry["count"]]);
    let entries: Value = page["entries"].as_array().unwrap().iter().map(brief).collect();
    assert_eq!(entries, json!([["admin", 1, 1], ["admin", 16, 100], [null, 1, 1]]));
    let history = reader.call("GET", "/v1/history?key=a/00099", "", None).ok();
    let authors: Value =
        history["versions"].as_array().unwrap().iter().map(|version| version["author"].clone()).collect();
    assert_eq!(authors, json!(["admin", "admin", null]));
}
