//! `GET /v1/watch` and `?changed_since=`.

use std::time::Duration;

use vaultdb_actors::watch_stats;
use vaultdb_kv::{Command, Grants, Key};
use vaultdb_storage::Cleanup;

use crate::client::{Answer, Chunks, Conn};
use crate::server::{until, TestServer};

/// More than the buffers of a socket take, and less than the reserve for metrics.
const HUGE_BYTES: usize = 12 << 20;

fn open(conn: Conn, query: &str) -> Chunks {
    Chunks::get(conn, &format!("/v1/watch?{query}"), "")
}

/// Up to the end of the stream, or until it is cut off.
fn rest(mut stream: Chunks) -> String {
    String::from_utf8(Vec::from_iter(std::iter::from_fn(|| stream.next().ok()?)).concat()).unwrap()
}

/// Revision and key of each change.
fn changes(stream: Chunks) -> Vec<String> {
    let change = |line: &str| {
        let data: serde_json::Value = serde_json::from_str(line.strip_prefix("data: ")?).unwrap();
        Some(format!("{} {}", data["revision"], data["key"].as_str()?))
    };
    rest(stream).lines().filter_map(change).collect()
}

fn until_watchers(server: &TestServer, count: usize) {
    until("the number of watchers", || server.on_node(watch_stats).watchers == count);
}

fn put_huge(server: &TestServer) {
    server
        .fake
        .commit(Command::Set { pairs: vec![(Key::new("huge").unwrap(), vec![b'x'; HUGE_BYTES].into())] });
}

fn unsent_bytes(server: &TestServer) -> usize {
    let page = server.get("/metrics");
    page.text()
        .lines()
        .find_map(|line| line.strip_prefix("vaultdb_http_unsent_bytes ")?.parse().ok())
        .unwrap()
}

#[test]
fn events_have_the_documented_format() {
    for server in TestServer::both(|options, _| options.event_heartbeat = Duration::from_secs(60)) {
        server.fake.set(|behavior| behavior.clock_ms = Some(77));
        let [with_before, without] =
            ["before=true&until=4", "until=4"].map(|query| open(server.conn(), query));
        assert_eq!(without.head.header("content-type"), Some("text/event-stream; charset=utf-8"));
        server.post("/key", r#"{"a":"1\n","b":""}"#).ok();
        server.put("/v1/kv/%FF", [0xfe]).ok();
        server.delete("/v1/kv/a").ok();
        let expected = r#"retry: 1000

event: progress
data: {"revision":1}
id: 1

event: set
data: {"key":"a","value":"1\n","revision":2,"created":2,"version":1,"time_ms":77}

event: set
data: {"key":"b","value":"","revision":2,"created":2,"version":1,"time_ms":77}
id: 2

event: set
data: {"key_base64":"/w==","value_base64":"/g==","revision":3,"created":3,"version":1,"time_ms":77}
id: 3

event: delete
data: {"key":"a","revision":4,"time_ms":77,"before":{"value":"1\n","revision":2,"created":2,"version":1}}
id: 4

event: progress
data: {"revision":4}
id: 4

"#;
        assert_eq!(rest(with_before), expected);
        assert!(!rest(without).contains("before"));
    }
}

#[test]
fn parameters_select_the_events() {
    let server = TestServer::start();
    server.post("/key", r#"{"a":"","ab":"","b":""}"#).ok();
    server.delete("/v1/kv/a").ok();
    for (query, expected) in [
        ("key=a", &["2 a", "3 a"][..]),
        ("prefix=a&kinds=set", &["2 a", "2 ab"]),
        ("start=aa&end=b", &["2 ab"]),
        ("kinds=delete", &["3 a"]),
    ] {
        assert_eq!(changes(open(server.conn(), &format!("since=0&until=3&{query}"))), expected, "{query}");
    }
    assert_eq!(
        changes(Chunks::get(server.conn(), "/v1/watch?since=0&until=3", "Last-Event-ID: 2\r\n")),
        ["3 a"]
    );
    assert!(!rest(open(server.conn(), &format!("since={}&until=3", u64::MAX))).contains("id:"));
    for bad in ["key=a&prefix=a", "kinds=put", "before=1", "since=-1", "start=b&end=a", "limit=1"] {
        server.get(&format!("/v1/watch?{bad}")).problem(400, "invalid_parameter");
    }
    server.get("/v1/watch?key=").problem(400, "invalid_key");
}

/// In etcd, a watch delivered an event twice (etcd #17247).
#[test]
fn repeated_and_failed_writes_cause_no_second_event() {
    let server = TestServer::start();
    let stream = open(server.conn(), "until=3");
    for _ in 0..2 {
        server.call("PUT", "/v1/kv/a", "Idempotency-Key: once\r\n", Some(b"1")).ok();
    }
    server.call("PUT", "/v1/kv/a", "If-None-Match: *\r\n", Some(b"2")).problem(412, "precondition_failed");
    server.put("/v1/kv/b", "").ok();
    assert_eq!(changes(stream), ["2 a", "3 b"]);
    assert_eq!(changes(open(server.conn(), "since=1&until=3")), ["2 a", "3 b"]);
}

#[test]
fn an_idle_watch_reports_progress_until_its_node_is_cut_off() {
    let server = TestServer::with(|options, _| options.event_heartbeat = Duration::from_millis(10));
    let mut stream = open(server.conn(), "key=a");
    server.put("/v1/kv/other", "").ok();
    until("progress", || stream.text() == "event: progress\ndata: {\"revision\":2}\nid: 2\n\n");
    server.fake.set(|behavior| behavior.reads_hang = true);
    until("the error", || stream.text().starts_with("event: error\n"));
    assert_eq!(stream.next().unwrap(), None);
    server.get("/v1/watch?since=2&timeout=20ms").problem(503, "no_leader");
}

/// The others wait for room, small events pass, and a watch that falls behind a compaction is told so.
#[test]
fn watchers_that_do_not_read_stay_within_the_limit_of_unsent_answers() {
    let server = TestServer::with(|options, _| {
        (options.port.unsent_bytes_max, options.port.stall_timeout) = (1, Duration::from_secs(600));
    });
    let stalled = open(server.conn(), "key=huge");
    put_huge(&server);
    until("the event waits", || unsent_bytes(&server) > HUGE_BYTES);
    let waiting = open(server.conn(), "since=1&until=2");
    until("both have taken the event", || server.on_node(watch_stats).events >= 2);
    server.put("/v1/kv/small", "").ok();
    assert_eq!(changes(open(server.conn(), "since=2&until=3")), ["3 small"]);
    assert!(unsent_bytes(&server) < 2 * HUGE_BYTES);
    drop(stalled);
    assert_eq!(changes(waiting), ["2 huge"]);

    let behind = open(server.conn(), "since=1");
    until("the event waits", || unsent_bytes(&server) > HUGE_BYTES);
    server.put("/v1/kv/small", "").ok();
    server.fake.commit(Command::Compact { revision: 4 });
    server.fake.store.history().unwrap().clean(4, Cleanup::Always).unwrap();
    let text = rest(behind);
    assert!(text.contains("id: 2\n\nevent: compacted\ndata: {") && text.ends_with("\"limit\":4}\n\n"));
    assert_eq!(server.get("/v1/watch?since=2").problem(410, "compacted")["limit"], 4);
}

#[test]
fn watches_have_their_own_limit_and_end_with_the_server() {
    let server = TestServer::with(|web, node| (web.requests_in_flight_max, node.shares.watchers) = (1, 2));
    drop(open(server.conn(), ""));
    until_watchers(&server, 0);
    let (mut stream, mut poll) = (open(server.conn(), "key=a"), server.conn());
    poll.send("GET", "/v1/kv/a?changed_since=1&timeout=60s", "", None);
    until_watchers(&server, 2);
    server.until_in_flight(0);
    assert_eq!(server.get("/v1/watch").problem(429, "overloaded")["limit"], 2);
    assert!(server.get("/metrics").text().contains("\nvaultdb_watch_watchers 2\n"));
    drop(server.handle.stop(true));
    until("the stream ends", || stream.next().unwrap().is_none());
    assert_eq!(poll.read(false).status, 304);
}

#[test]
fn a_token_sees_only_its_keys_and_nothing_after_its_revocation() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("app", Grants { read: vec!["app/".into()], ..Grants::default() }, None);
    let (stream, mut poll) =
        (open(server.conn_with(&token), "prefix=app/&until=2"), server.conn_with(&token));
    for target in ["watch", "watch?key=b", "watch?start=app/", "kv?changed_since=1", "kv/b?changed_since=1"] {
        poll.call("GET", &format!("/v1/{target}"), "", None).problem(403, "forbidden");
    }
    poll.send("GET", "/v1/kv/app/a?changed_since=1&timeout=60s", "", None);
    until_watchers(&server, 2);
    server.delete("/v1/tokens/app").ok();
    server.put("/v1/kv/app/a", "secret").ok();
    assert!(!rest(stream).contains("secret"));
    poll.read(false).problem(401, "unauthenticated");
}

fn status_and_etag(answer: &Answer) -> (u16, u64) {
    (answer.status, answer.header("etag").unwrap().trim_matches('"').parse().unwrap())
}

#[test]
fn a_long_poll_waits_for_a_change_of_its_keys() {
    for (target, if_absent) in [("/v1/kv/a?", 404), ("/key/a?", 404), ("/v1/kv?prefix=a&", 200)] {
        let server = TestServer::start();
        let target = |since: u64| format!("{target}timeout=60s&changed_since={since}");
        let poll = |since, change: &dyn Fn() -> Answer| {
            let mut conn = server.conn();
            conn.send("GET", &target(since), "", None);
            until_watchers(&server, 1);
            server.put("/v1/kv/other", "").ok();
            change().ok();
            status_and_etag(&conn.read(false))
        };
        assert_eq!(status_and_etag(&server.get(&target(0))), (if_absent, 1));
        assert_eq!(poll(1, &|| server.put("/v1/kv/a", "1")), (200, 3));
        assert_eq!(status_and_etag(&server.get(&target(2))), (200, 3));
        assert_eq!(poll(3, &|| server.delete("/v1/kv/a")), (if_absent, 5));
        assert_eq!(status_and_etag(&server.get(&target(3))), (if_absent, 5));
    }
}

#[test]
fn a_long_poll_needs_no_history_for_a_key_that_exists() {
    let server = TestServer::start();
    for key in ["a", "b", "b"] {
        server.put(&format!("/v1/kv/{key}"), "").ok();
    }
    server.fake.commit(Command::Compact { revision: 4 });
    let poll = |target: &str| status_and_etag(&server.get(&format!("/v1/kv{target}&consistency=stale")));
    assert_eq!(poll("/a?changed_since=2&timeout=20ms"), (304, 4));
    assert_eq!(poll("?prefix=a&changed_since=2"), (200, 4));
    assert_eq!(poll("?prefix=a&changed_since=4&timeout=20ms"), (304, 4));
    for bad in ["changed_since=x", "changed_since=1&cursor=x", "changed_since=1&revision=4"] {
        server.get(&format!("/v1/kv?{bad}")).problem(400, "invalid_parameter");
    }
}

#[test]
fn nothing_waits_for_a_revision_of_another_cluster() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "").ok();
    for (query, head) in [("", "Last-Event-ID: 3\r\n"), ("since=1000002", ""), ("since=1800000000000000", "")]
    {
        let refused = server.call("GET", &format!("/v1/watch?until=2&{query}"), head, None);
        assert_eq!(refused.problem(410, "compacted")["limit"], 2, "{query}{head}");
    }
    assert!(changes(open(server.conn(), "since=1000001&until=2")).is_empty());
    for (target, status) in [("/a?", 200), ("/b?", 404), ("?", 200), ("?consistency=stale&", 200)] {
        let answer = server.get(&format!("/v1/kv{target}changed_since=3"));
        assert_eq!(status_and_etag(&answer), (status, 2), "{target}");
    }
}

#[test]
fn a_long_poll_notices_that_a_change_was_lost_with_the_old_cluster() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "").ok();
    server.fake.commit(Command::AdvanceRevision { by: 100 });
    let poll = |since| status_and_etag(&server.get(&format!("/v1/kv/a?changed_since={since}&timeout=1s")));
    assert_eq!([poll(3), poll(2)], [(200, 2), (304, 102)]);
}

#[test]
fn a_revision_that_comes_in_parts_has_one_id() {
    let server = TestServer::with(|_, node| node.shares.watch_bytes = 16 << 10);
    let stream = open(server.conn(), "until=2");
    let pairs = (0..100).map(|number| (Key::new(number.to_string()).unwrap(), "v".into())).collect();
    server.fake.commit(Command::Set { pairs });
    let text = rest(stream);
    let (before, _) = text.split_once("id: 2\n").unwrap();
    assert_eq!(before.matches("event: set\n").count(), 100);
}
