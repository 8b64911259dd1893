//! Reads at a revision, compaction and diffs.

use serde_json::{json, Value};
use vaultdb_client::Moment;
use vaultdb_kv::{unix_ms, version, Command};

use crate::server::TestServer;

#[test]
fn keys_and_listings_are_read_at_a_revision() {
    let server = TestServer::start();
    server.post("/key", r#"{"a":"1","b":"1"}"#).ok();
    server.put("/v1/kv/a", "2").ok();
    server.delete("/v1/kv/a").ok();
    server.post("/key", r#"{"a":"3","b":"3"}"#).ok();
    for (target, value, headers) in [
        ("/v1/kv/a?revision=3", "2", ["3", "\"3\"", "2", "2"]),
        ("/key/b?revision=4", "{\"b\":\"1\"}\n", ["4", "\"2\"", "2", "1"]),
        ("/v1/kv/a", "3", ["5", "\"5\"", "5", "1"]),
    ] {
        let answer = server.get(target);
        let found =
            ["vault-revision", "etag", "vault-created", "vault-version"].map(|name| answer.header(name));
        assert_eq!((&*answer.text(), found), (value, headers.map(Some)));
    }
    server.get("/v1/kv/a?revision=4").problem(404, "key_not_found");
    let first = server.get("/v1/kv?revision=3&limit=1").ok();
    assert_eq!(first["items"], json!([{"key": "a", "value": "2", "revision": 3}]));
    let next = format!("/v1/kv?cursor={}", first["next"].as_str().unwrap());
    server.get(&format!("{next}&revision=4")).problem(400, "invalid_parameter");
    let last = json!({"items": [{"key": "b", "value": "1", "revision": 2}], "next": null, "revision": 3});
    assert_eq!(server.get(&next).ok(), last);
}

#[test]
fn revisions_outside_the_history_are_refused() {
    let server = TestServer::start();
    for value in ["2", "3", "4"] {
        server.put("/v1/kv/a", value).ok();
    }
    let compact = |revision: u64| server.post("/v1/compact", json!({ "revision": revision }).to_string());
    assert_eq!(compact(5).problem(400, "future_revision")["applied"], "no");
    for revision in [3, 3, 2] {
        assert_eq!(compact(revision).ok(), json!({"oldest_revision": 3}));
    }
    for (method, target) in [
        ("GET", "/v1/kv/a?revision="),
        ("GET", "/v1/kv?revision="),
        ("GET", "/v1/diff?from="),
        ("POST", "/v1/undo?prefix=a&to="),
    ] {
        let at = |revision: u64| server.call(method, &format!("{target}{revision}"), "", Some(b""));
        at(0).problem(400, "invalid_parameter");
        assert_eq!(at(2).problem(410, "compacted")["limit"], 3);
        assert_eq!(at(u64::MAX).problem(400, "future_revision")["limit"], 4);
        assert_eq!(at(3).status, 200);
    }
    server.get("/v1/diff?from=1h").problem(410, "compacted");
}

#[test]
fn pages_of_a_diff_compare_the_same_revisions() {
    let server = TestServer::start();
    server.post("/key", r#"{"&/changed":"1","&/gone":"1","&/same":"1"}"#).ok();
    server.post("/key", r#"{"&/changed":"2","&/same":"1","other":"2"}"#).ok();
    server.delete("/v1/kv/&/gone").ok();
    server.put("/v1/kv/&/a%FF", [0xfe]).ok();
    let (mut changes, mut next) = (Vec::new(), json!("/v1/diff?prefix=%26/&from=2&limit=1"));
    while let Value::String(target) = next {
        let page = server.get(&target).ok();
        assert!(page["from"] == 2 && page["to"] == 5, "{page}");
        changes.push(page["changes"].clone());
        next = page["next"].clone();
        server.put("/v1/kv/&/same", "later").ok();
    }
    let old = json!({"value": "1", "revision": 2, "created": 2, "version": 1});
    let new = json!({"value": "2", "revision": 3, "created": 2, "version": 2});
    let binary = json!({"value_base64": "/g==", "revision": 5, "created": 5, "version": 1});
    let expected = [
        json!([{"key_base64": "Ji9h/w==", "before": null, "after": binary}]),
        json!([{"key": "&/changed", "before": old, "after": new}]),
        json!([{"key": "&/gone", "before": old, "after": null}]),
    ];
    assert_eq!(changes, expected);
}

#[test]
fn a_time_means_the_last_revision_up_to_it() {
    let server = TestServer::start();
    for time_ms in [60_000, 120_000, unix_ms()] {
        server.fake.set(|behavior| behavior.clock_ms = Some(time_ms));
        server.put("/v1/kv/a", time_ms.to_string()).ok();
    }
    for (from, revision) in [
        ("1969-01-01T00:00:00Z", 1),
        ("5000000000h", 1),
        ("1970-01-01T00:01:59.999Z", 2),
        ("1970-01-01T01:02:00%2B01:00", 3),
        ("1h", 3),
        ("9000-01-01T00:00:00Z", 4),
    ] {
        assert_eq!(server.get(&format!("/v1/diff?from={from}")).ok()["from"], revision, "{from}");
    }
    for query in ["", "from=14:05", "from=1970-01-01T00:00:00", "from=1&limit=10001"] {
        server.get(&format!("/v1/diff?{query}")).problem(400, "invalid_parameter");
    }
}

/// One write for each reading of the leader's clock, from revision 2 on. Readings are in minutes from now.
fn with_readings(readings: &[i64]) -> (TestServer, impl Fn(i64) -> u64 + use<>) {
    let (server, now_ms) = (TestServer::start(), unix_ms());
    let time_ms = move |minutes: i64| now_ms.saturating_add_signed(minutes * 60_000);
    server.fake.set(|behavior| behavior.clock_ms = Some(time_ms(readings[0])));
    server.fake.commit(Command::RaiseVersion { to: version::PEER_MIN });
    for reading in readings {
        server.fake.set(|behavior| behavior.clock_ms = Some(time_ms(*reading)));
        server.put("/v1/kv/a", reading.to_string()).ok();
    }
    (server, time_ms)
}

#[test]
fn a_wrong_clock_reading_spoils_no_later_time_and_earlier_ones_are_refused() {
    for wrong in [600, -600] {
        let (server, time_ms) = with_readings(&[-50, wrong, -40, -30, -20]);
        let time = |minutes| Moment::from_unix_ms(time_ms(minutes));
        for (minutes, revision) in [(-40, 4), (-35, 4), (-25, 5), (-1, 6)] {
            let page = server.get(&format!("/v1/diff?from={}", time(minutes))).ok();
            assert_eq!((&page["from"], &page["from_ms"]), (&json!(revision), &json!(time_ms(minutes))));
        }
        for minutes in [-45, -300, -900] {
            let refused = server.post(&format!("/v1/undo?prefix=a&to={}", time(minutes)), "");
            let problem = refused.problem(400, "invalid_parameter");
            assert_eq!((&problem["limit"], &problem["applied"]), (&json!(3), &json!("no")));
        }
        let report = server.post("/v1/undo?prefix=a&to=25m", "").ok();
        assert_eq!(report["to"], 5);
        assert_eq!(report["to_ms"], report["now_ms"].as_u64().unwrap() - 25 * 60_000);
    }
}

#[test]
fn times_are_refused_while_the_clocks_disagree() {
    for readings in [[-50, 600], [-50, -600]] {
        let (server, _) = with_readings(&readings);
        let problem = server.post("/v1/undo?prefix=a&to=1m", "").problem(400, "invalid_parameter");
        assert!(problem["detail"].as_str().unwrap().contains("correct the clocks"), "{problem}");
        assert_eq!(server.post("/v1/undo?prefix=a&to=2", "").ok()["complete"], true);
    }
}

#[test]
fn an_undo_to_the_year_26_is_refused() {
    let (server, _) = with_readings(&[-1]);
    server.post("/v1/undo?prefix=a&to=0026-12-25T21:51:07Z", "").problem(400, "invalid_parameter");
    assert_eq!(server.get("/v1/kv/a").text(), "-1");
}
