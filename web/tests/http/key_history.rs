//! `GET /v1/history`.

use serde_json::{json, Value};
use vaultdb_kv::limits::VALUE_BYTES_MAX_DEFAULT;

use crate::server::TestServer;

/// The revision and the value of each version, page by page.
fn pages(server: &TestServer, query: &str) -> Value {
    let (mut pages, mut next) = (Vec::new(), json!(format!("/v1/history?{query}")));
    while let Value::String(target) = next {
        let page = server.get(&target).ok();
        let versions = page["versions"].as_array().unwrap().iter();
        pages.push(versions.map(|version| json!([version["revision"], version["state"]["value"]])).collect());
        next = page["next"].clone();
    }
    Value::Array(pages)
}

#[test]
fn versions_come_newest_first_across_a_delete() {
    let server = TestServer::start();
    server.put("/v1/kv/a&%FF", "first").ok();
    server.put("/v1/kv/a&%FF/other", "x").ok();
    server.delete("/v1/kv/a&%FF").ok();
    server.put("/v1/kv/a&%FF", "again").ok();
    assert_eq!(pages(&server, "key=a%26%FF"), json!([[[5, "again"], [4, null], [2, "first"]]]));
    assert_eq!(pages(&server, "key=a%26%FF&limit=2"), json!([[[5, "again"], [4, null]], [[2, "first"]]]));
    assert_eq!(pages(&server, "key=a%26%FF&before=4&limit=1"), json!([[[2, "first"]]]));
    assert_eq!(pages(&server, "key=a%26%FF&before=2"), json!([[]]));
    assert_eq!(pages(&server, "key=never"), json!([[]]));
    for query in ["", "key=a&limit=0", "key=a&limit=1001", "key=a&before=x", "key=a&prefix=a"] {
        server.get(&format!("/v1/history?{query}")).problem(400, "invalid_parameter");
    }
}

#[test]
fn a_compaction_leaves_the_version_that_was_current() {
    let server = TestServer::start();
    for (key, value) in [("a", "1"), ("a", "2"), ("gone", "1")] {
        server.put(&format!("/v1/kv/{key}"), value).ok();
    }
    server.delete("/v1/kv/gone").ok();
    server.put("/v1/kv/other", "1").ok();
    server.put("/v1/kv/a", "3").ok();
    server.post("/v1/compact", r#"{"revision":6}"#).ok();
    assert_eq!(pages(&server, "key=a&limit=1"), json!([[[7, "3"]], [[3, "2"]]]));
    assert_eq!(pages(&server, "key=gone"), json!([[]]));
    let page = server.get("/v1/history?key=a").ok();
    assert_eq!((&page["oldest_revision"], &page["versions"][1]["time_ms"]), (&json!(6), &Value::Null));
    server.get("/v1/history?key=a&before=6").problem(410, "compacted");
}

#[test]
fn a_page_of_the_largest_values_ends_early() {
    let server = TestServer::start();
    let values = ["c", "b", "a"].map(|letter| letter.repeat(VALUE_BYTES_MAX_DEFAULT));
    for value in values.iter().rev() {
        server.put("/v1/kv/a", value).ok();
    }
    let expected = json!([[[4, values[0]], [3, values[1]]], [[2, values[2]]]]);
    assert!(pages(&server, "key=a&limit=1000") == expected);
}
