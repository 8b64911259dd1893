//! `/v1/quotas`, and writes under a quota.

use serde_json::json;
use vaultdb_kv::quota::{QUOTAS_MAX, QUOTA_PREFIX_BYTES_MAX};

use crate::access::grants;
use crate::server::TestServer;

#[test]
fn every_way_to_grow_is_refused_and_nothing_else() {
    let server = TestServer::start().upgraded();
    server.post("/key", r#"{"app/a":"12345","app/b":"1"}"#).ok();
    assert_eq!(server.put("/v1/quotas?prefix=app/", r#"{"bytes_max":10}"#).ok(), json!({"existed": false}));
    let puts = ["app/c", "app/b", "app/c?ack=leader", "app/c?ttl=1m"]
        .map(|target| server.put(&format!("/v1/kv/{target}"), "12"));
    for answer in puts.into_iter().chain([server.post("/key", r#"{"other":"","app/c":""}"#)]) {
        let problem = answer.problem(409, "over_quota");
        assert!(problem["detail"].as_str().unwrap().contains(r#"for the prefix "app/""#), "{problem}");
    }
    assert_eq!(server.get("/v1/kv/other").status, 404);
    assert_eq!(server.get("/v1/leases").ok()["leases"], json!([]));
    server.put("/v1/kv/apple", "12345").ok();
    assert_eq!(server.put("/v1/kv/app/a?ack=leader", "1234").status, 202);
    server.delete("/v1/kv/app/b").ok();
    server.put("/v1/kv/app/a", "12345").ok();
    let full = json!({"prefix": "app/", "bytes": 10, "bytes_max": 10, "keys": 1, "keys_max": null});
    assert_eq!(server.get("/v1/quotas").ok()["quotas"], json!([full]));
    assert_eq!(server.delete("/v1/quotas?prefix=app/").ok(), json!({"existed": true}));
    server.put("/v1/kv/app/c", "12").ok();
}

#[test]
fn the_limits_of_quotas_are_inclusive() {
    let server = TestServer::start().upgraded();
    let highest = json!({"bytes_max": u64::MAX, "keys_max": u64::MAX}).to_string();
    let set = |number: usize, width| server.put(&format!("/v1/quotas?prefix={number:0width$}"), &highest);
    set(0, QUOTA_PREFIX_BYTES_MAX + 1).problem(400, "invalid_parameter");
    for number in (0..QUOTAS_MAX).chain([0]) {
        set(number, QUOTA_PREFIX_BYTES_MAX).ok();
    }
    set(QUOTAS_MAX, 1).problem(409, "conflict");
    assert_eq!(server.get("/v1/quotas").ok()["quotas"].as_array().unwrap().len(), QUOTAS_MAX);
}

#[test]
fn mistakes_set_no_quota() {
    let server = TestServer::start().upgraded();
    let valid = r#"{"keys_max":1}"#;
    let bodies = ["{}", r#"{"keys_max":1,"bytes":1}"#, r#"{"keys_max":-1}"#].map(|body| ("?prefix=a", body));
    for (query, body) in
        [("", valid), ("?prefix=%FF", valid), ("?prefix=a&keys=1", valid)].into_iter().chain(bodies)
    {
        assert_eq!(server.put(&format!("/v1/quotas{query}"), body).status, 400, "{query} {body}");
    }
    assert_eq!(server.get("/v1/quotas").ok()["quotas"], json!([]));
}

#[test]
fn a_caller_sees_only_the_quotas_of_keys_that_it_may_read() {
    let server = TestServer::secure(|_, _| ()).upgraded();
    for prefix in ["app", "app/a", "other"] {
        server.put(&format!("/v1/quotas?prefix={prefix}"), r#"{"keys_max":1}"#).ok();
    }
    let token = server.token("reader", grants("read", "app/"), None);
    let listed = server.conn_with(&token).call("GET", "/v1/quotas", "", None).ok();
    assert_eq!(
        Vec::from_iter(listed["quotas"].as_array().unwrap().iter().map(|quota| &quota["prefix"])),
        ["app/a"]
    );
}
