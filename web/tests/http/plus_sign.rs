//! A `+` is a space in a query, and a plus in a path.

use crate::server::TestServer;

const KEYS: &str = r#"{"New York":"city","a  b/x":"spaces","a b/x":"space","a+b/x":"plus"}"#;

#[test]
fn a_plus_in_the_query_of_a_read_is_a_space() {
    let server = TestServer::start();
    server.post("/key", KEYS).ok();
    server.put("/v1/kv/%FF%20+%00", "binary").ok();
    for (target, value) in [
        ("kv?prefix=New+York", "city"),
        ("kv?prefix=a++b%2F", "spaces"),
        ("kv?prefix=a+b/", "space"),
        ("kv?prefix=a%20b/", "space"),
        ("kv?prefix=a%2Bb/", "plus"),
        ("kv?prefix=%FF+%2B%00", "binary"),
        ("kv?start=a+b&end=a+c", "space"),
        ("search?text=a+b", "space"),
        ("search?text=a%2Bb", "plus"),
    ] {
        let page = server.get(&format!("/v1/{target}")).ok();
        let values = Vec::from_iter(page["items"].as_array().unwrap().iter().map(|item| &item["value"]));
        assert_eq!(values, [value], "{target}");
    }
    assert_eq!(server.get("/v1/kv/a+b/x").body, b"plus");
}

#[test]
fn a_plus_in_the_query_of_a_change_is_a_space() {
    let server = TestServer::start().upgraded();
    let revision = server.post("/key", KEYS).ok()["revision"].take();
    server.post("/v1/move?key=New+York&to=final+report", "").ok();
    assert_eq!(server.fake.value(b"final report").unwrap(), b"city");
    assert_eq!(server.delete("/v1/kv?prefix=a+b/").ok()["deleted"], 1);
    assert!(server.fake.value(b"a b/x").is_none() && server.fake.value(b"a+b/x").is_some());
    server.post(&format!("/v1/undo?prefix=a+b/&to={revision}"), "").ok();
    assert_eq!(server.fake.value(b"a b/x").unwrap(), b"space");
}
