//! `POST /v1/undo`.

use serde_json::{json, Value};
use vaultdb_kv::{Command, Grants, Key};

use crate::client::Answer;
use crate::server::{until, TestServer};

/// Of [`with_deleted_keys`].
const UNDO: &str = "/v1/undo?prefix=k&from=3&to=2&timeout=60s";

fn key(number: usize) -> Key {
    Key::new(format!("k{number:03}")).unwrap()
}

/// The keys exist at revision 2, and not at 3.
fn with_deleted_keys(server: TestServer, count: usize) -> TestServer {
    server
        .fake
        .commit(Command::Set { pairs: (0..count).map(|number| (key(number), "old".into())).collect() });
    server.delete("/v1/kv?prefix=k").ok();
    server
}

/// Sends an undo, and commits `other` after a part is planned and before it is applied.
fn race(server: &TestServer, token: Option<&str>, part: usize, other: Command) -> Answer {
    let mut conn = token.map_or_else(|| server.conn(), |token| server.conn_with(token));
    let sent = server.fake.batches_sent();
    server.fake.hold_batches();
    server.fake.batch_permits.add_permits(part - 1);
    conn.send("POST", UNDO, "", Some(b""));
    until("the part is sent", || server.fake.batches_sent() == sent + part);
    server.fake.commit(other);
    server.fake.batch_permits.add_permits(100);
    conn.read(false)
}

fn set(number: usize, value: &'static str) -> Command {
    Command::Set { pairs: vec![(key(number), value.into())] }
}

fn state(server: &TestServer) -> Value {
    let page = server.get("/v1/kv").ok();
    page["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| (item["key"].as_str().unwrap(), item["value"].clone()))
        .collect()
}

#[test]
fn an_undo_keeps_other_changes_and_can_be_repeated_and_reverted() {
    let server = TestServer::start();
    server.post("/key", r#"{"k/changed":"1","k/gone":""}"#).ok();
    server.post("/key", r#"{"k/changed":"2","k/new":"2","other":"2"}"#).ok();
    server.delete("/v1/kv/k/gone").ok();
    server.put("/v1/kv/k/later", "3").ok();
    let before = state(&server);
    let expected = json!({
        "complete": true, "from": 4, "to": 2, "parts": [{"revision": 6, "restored": 2, "deleted": 1}],
        "already_undone": 0, "leased": 0, "revert": {"from": 6, "to": 5}, "next": null, "error": null,
    });
    assert_eq!(server.post("/v1/undo?prefix=k/&from=4&to=2", "").ok(), expected);
    assert_eq!(state(&server), json!({"k/changed": "1", "k/gone": "", "k/later": "3", "other": "2"}));
    let again = server.post("/v1/undo?prefix=k/&from=4&to=2", "").ok();
    assert!(
        again["complete"] == true && again["parts"] == json!([]) && again["already_undone"] == 3,
        "{again}"
    );
    server.post("/v1/undo?prefix=k/&from=6&to=5", "").ok();
    assert_eq!(state(&server), before);
}

#[test]
fn a_concurrent_change_is_not_overwritten() {
    let server = with_deleted_keys(TestServer::start(), 128);
    let problem = race(&server, None, 1, set(127, "theirs")).problem(409, "conflict");
    assert!(problem["detail"].as_str().unwrap().contains("k127") && problem["applied"] == "no", "{problem}");
    assert_eq!(state(&server), json!({"k127": "theirs"}));
}

#[test]
fn a_large_undo_reports_where_it_stopped_and_continues_there() {
    let server = with_deleted_keys(TestServer::start(), 300);
    let report = race(&server, None, 2, set(200, "theirs")).ok();
    assert_eq!(report["parts"], json!([{"revision": 4, "restored": 128, "deleted": 0}]));
    assert!(report["complete"] == false && report["error"]["code"] == "conflict", "{report}");
    assert_eq!((server.fake.keys(), &report["error"]["applied"]), (129, &json!("no")));
    server.fake.commit(set(200, "old"));
    let rest = server.post(&format!("{}&timeout=60s", report["next"].as_str().unwrap()), "").ok();
    assert!(rest["complete"] == true && rest["already_undone"] == 1, "{rest}");
    assert_eq!((server.fake.keys(), &rest["revert"]), (300, &json!({"from": 8, "to": 3})));
}

#[test]
fn earlier_changes_of_a_later_part_are_found() {
    let server = with_deleted_keys(TestServer::start(), 600);
    server.fake.commit(set(200, "old"));
    server.fake.commit(set(599, "theirs"));
    let report = server.post(UNDO, "").ok();
    assert!(
        report["already_undone"] == 1 && report["error"]["detail"].as_str().unwrap().contains("k599"),
        "{report}"
    );
    assert_eq!(server.fake.keys(), 4 * 128 + 1);
}

#[test]
fn a_part_with_an_unknown_outcome_is_reported_as_such() {
    let server = with_deleted_keys(TestServer::start(), 129);
    server.fake.hold_batches();
    server.fake.batch_permits.add_permits(1);
    let report = server.post("/v1/undo?prefix=k&to=2", "").ok();
    assert!(report["complete"] == false && report["error"]["applied"] == "unknown", "{report}");
    assert_eq!(report["next"], "/v1/undo?prefix=k&from=3&to=2&after=k127");
}

#[test]
fn the_next_request_of_an_undo_keeps_its_flags() {
    let server = with_deleted_keys(TestServer::start(), 129);
    server.fake.hold_batches();
    server.fake.batch_permits.add_permits(1);
    let report = server.post("/v1/undo?all=true&to=2&skip_leased=true", "").ok();
    assert_eq!(report["next"], "/v1/undo?from=3&to=2&after=k127&all=true&skip_leased=true");
}

#[test]
fn an_undo_ends_with_its_token() {
    let server = with_deleted_keys(TestServer::secure(|_, _| ()), 300);
    let token = server.token("app", Grants { write: vec!["k".into()], ..Grants::default() }, None);
    let report = race(&server, Some(&token), 2, Command::RevokeToken { name: "app".into() }).ok();
    assert_eq!((server.fake.keys(), &report["error"]["code"]), (128, &json!("forbidden")));
}

#[test]
fn parts_stay_within_the_size_of_a_transaction() {
    let server = TestServer::start();
    // One page of a diff, but too much for a transaction, which has each key twice.
    let pairs = (0..4).map(|number| (key(number), vec![0; (1 << 20) - 4].into()));
    server.fake.commit(Command::Set { pairs: pairs.collect() });
    server.delete("/v1/kv?prefix=k").ok();
    let report = server.post(UNDO, "").ok();
    assert_eq!((server.fake.keys(), report["parts"].as_array().unwrap().len()), (4, 2));
}

#[test]
fn doubtful_requests_and_overload_change_nothing() {
    let server = with_deleted_keys(TestServer::start(), 1);
    for query in ["to=2", "prefix=k", "prefix=k&to=", "prefix=k&from=1&to=2", "prefix=k&to=2&dry_run=true"] {
        server.post(&format!("/v1/undo?{query}"), "").problem(400, "invalid_parameter");
    }
    server.post(UNDO, r#"{"dry_run":true}"#).problem(413, "body_too_large");
    assert_eq!(server.fake.keys(), 0);
    let small = TestServer::with(|options, _| options.edge.body_bytes_in_flight_max = 1 << 20).upgraded();
    let small = with_deleted_keys(small, 1);
    small.post(UNDO, "").ok();
    // Only a part that is large needs much memory.
    for key in ["large/1", "large/2"] {
        small.put(&format!("/v1/kv/{key}"), vec![0; 600 << 10]).ok();
    }
    small.post("/v1/copy?key=large/1&to=copy", "").ok();
    small.post("/v1/move?prefix=large/&to=b/", "").problem(429, "overloaded");
    let before = small.delete("/v1/kv?prefix=large/").ok()["revision"].as_u64().unwrap() - 1;
    small.post(&format!("/v1/undo?prefix=large/&to={before}"), "").problem(429, "overloaded");
}
