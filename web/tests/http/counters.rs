//! `POST /v1/incr/{key}`, and increments in transactions.

use serde_json::json;

use crate::leases::grant;
use crate::server::TestServer;

#[test]
fn an_increment_is_one_write_that_keeps_the_lease() {
    let server = TestServer::start().upgraded();
    assert_eq!(server.post("/v1/incr/n", "").ok(), json!({"value": 1, "revision": 2}));
    let lease = grant(&server);
    server.put(&format!("/v1/kv/n?lease={lease}"), "+05\r\n").ok();
    let done = server.post("/v1/txn", r#"{"then":[{"incr":{"key":"n","by":-7}},{"get":{"key":"n"}}]}"#).ok();
    let read = &done["results"][1]["items"][0];
    assert_eq!(
        json!([done["results"][0], read["value"], read["lease"]]),
        json!([{"value": -2}, "-2", lease])
    );
}

#[test]
fn a_repetition_gets_the_first_sum_even_after_a_compaction() {
    let server = TestServer::start().upgraded();
    let once = |by| server.call("POST", &format!("/v1/incr/n?by={by}"), "Idempotency-Key: k\r\n", Some(b""));
    let first = once(i64::MIN).ok();
    let later = server.post("/v1/incr/n", "").ok();
    server.post("/v1/compact", json!({"revision": later["revision"]}).to_string()).ok();
    assert_eq!((once(i64::MIN).ok(), first["value"].as_i64()), (first.clone(), Some(i64::MIN)));
    once(1).problem(422, "idempotency_key_reused");
    assert_eq!(server.get("/v1/kv/n").text(), (i64::MIN + 1).to_string());
}

#[test]
fn what_cannot_be_counted_changes_nothing() {
    let server = TestServer::start().upgraded();
    let (largest, padded) = (i64::MAX.to_string(), format!("{:065}", 1));
    for value in ["", "1.0", "1e3", "0x1", "1 1", "9223372036854775808", &padded, &largest] {
        server.put("/v1/kv/n", value).ok();
        let refused =
            server.post("/v1/txn", r#"{"then":[{"set":{"key":"a","value":""}},{"incr":{"key":"n"}}]}"#);
        assert_eq!(
            refused.problem(409, if value == largest { "overflow" } else { "not_an_integer" })["applied"],
            "no"
        );
        assert_eq!(server.get("/v1/kv/n").text(), value);
    }
    for query in ["by=1.5", "by=", "n=5", "ttl=5", "lease=1"] {
        server.post(&format!("/v1/incr/a?{query}"), "").problem(400, "invalid_parameter");
    }
    server.post("/v1/incr/a", "5").problem(413, "body_too_large");
    server
        .post("/v1/txn", r#"{"then":[{"incr":{"key":"a"}},{"incr":{"key":"a"}}]}"#)
        .problem(400, "invalid_json");
    server.put("/v1/quotas?prefix=a", r#"{"keys_max":0}"#).ok();
    server.post("/v1/incr/a", "").problem(409, "over_quota");
    assert_eq!(server.fake.keys(), 1);
}

#[test]
fn only_a_new_counter_gets_a_lifetime_and_only_once() {
    let server = TestServer::start().upgraded();
    let count = |key: &str, id| {
        server
            .call(
                "POST",
                &format!("/v1/incr/{key}?by=2&ttl=1h"),
                &format!("Idempotency-Key: {id}\r\n"),
                Some(b""),
            )
            .ok()
    };
    let first = count("n", 1);
    assert_eq!([&first["value"], &count("n", 2)["value"]], [2, 4]);
    assert_eq!(count("n", 1), first);
    server.put("/v1/kv/old", "1").ok();
    assert_eq!(count("old", 3)["value"], 3);
    let items = &server.get("/v1/kv").ok()["items"];
    assert!(items[0]["lease"].is_string() && items[1]["lease"].is_null(), "{items}");
    server.delete(&format!("/v1/leases/{}", items[0]["lease"].as_str().unwrap())).ok();
    assert_eq!(server.get("/v1/leases").ok()["leases"], json!([]));
    assert_eq!(count("n", 4)["value"], 2);
}
