//! `GET /v1/events`: complete, in order, live, and bounded whatever its clients do.

use std::time::Duration;

use serde_json::Value;
use vaultdb_actors::EVENTS_MAX;

use crate::client::Chunks;
use crate::server::{TestServer, UNREACHED};

const STREAMS_MAX: usize = 64;
const ACCEPT: &str = "Accept: text/event-stream\r\n";

/// Number of the last event of the node's start.
fn last_seq(server: &TestServer) -> u64 {
    server.get("/v1/events").ok()["last_seq"].as_u64().unwrap()
}

/// A client of the live stream.
struct Follower(Chunks);

impl Follower {
    fn open(server: &TestServer, target: &str, head: &str) -> Self {
        let chunks = Chunks::get(server.conn(), target, &format!("{ACCEPT}{head}"));
        assert_eq!(chunks.head.header("content-type"), Some("text/event-stream; charset=utf-8"));
        Self(chunks)
    }

    fn chunk(&mut self) -> String {
        self.0.text()
    }

    /// The next chunk that is no heartbeat.
    fn events(&mut self) -> String {
        loop {
            let chunk = self.chunk();
            if chunk != ": heartbeat\n\n" {
                return chunk;
            }
        }
    }
}

/// The list has the events after `since`, oldest first.
#[test]
fn lists_events_since() {
    let server = TestServer::start();
    let start = last_seq(&server);
    server.record_event("one \"of\"\ntwo");
    server.record_event("two");
    let list = server.get(&format!("/v1/events?since={start}")).ok();
    let first = &list["events"][0];
    assert_eq!((&first["component"], &first["what"]), (&"test".into(), &"restarted".into()));
    assert_eq!(first["detail"], "one \"of\"\ntwo");
    assert!(first["time_ms"].as_u64().is_some_and(|ms| ms > 1_600_000_000_000));
    let seqs = |list: &Value| -> Vec<u64> {
        list["events"].as_array().unwrap().iter().map(|event| event["seq"].as_u64().unwrap()).collect()
    };
    assert_eq!((seqs(&list), &list["last_seq"]), (vec![start + 1, start + 2], &(start + 2).into()));
    assert_eq!(seqs(&server.get("/v1/events").ok()), (1..=start + 2).collect::<Vec<_>>());
    for beyond in [start + 2, start + 99, u64::MAX] {
        let list = server.get(&format!("/v1/events?since={beyond}")).ok();
        assert_eq!((seqs(&list), &list["last_seq"]), (vec![], &(start + 2).into()), "{beyond}");
    }
    for bad in ["since=", "since=-1", "since=x", "since=1&since=2", "since=18446744073709551616"] {
        server.get(&format!("/v1/events?{bad}")).problem(400, "invalid_parameter");
    }
    server.post("/v1/events", "").problem(405, "method_not_allowed");
}

/// A stream sends past events, then new ones. A client that reconnects continues after its last event.
#[test]
fn streams_events_live() {
    let server = TestServer::start();
    let start = last_seq(&server);
    server.record_event("a\nb");
    let mut follower = Follower::open(&server, &format!("/v1/events?since={start}"), "");
    assert_eq!(follower.chunk(), "retry: 1000\n\n");
    let first = follower.events();
    let head = format!("id: {}\nevent: restarted\ndata: ", start + 1);
    let data = first.strip_prefix(&head).unwrap().strip_suffix("\n\n").unwrap();
    assert!(!data.contains('\n'), "{data}");
    assert_eq!(serde_json::from_str::<Value>(data).unwrap()["detail"], "a\nb");
    server.record_event("two");
    assert!(follower.events().starts_with(&format!("id: {}\n", start + 2)), "live");
    for (since, last_id, first) in [
        (None, Some(start + 1), start + 2),
        (Some(start + 1), None, start + 2),
        (Some(0), Some(start + 1), start + 2),
        // An id from an earlier process.
        (None, Some(70_000), 1),
    ] {
        let target = since.map_or("/v1/events".to_owned(), |since| format!("/v1/events?since={since}"));
        let head = last_id.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
        let mut again = Follower::open(&server, &target, &head);
        again.chunk();
        let piece = again.events();
        assert!(piece.starts_with(&format!("id: {first}\n")), "{target} {head}: {piece}");
    }
    let mut only_new = Follower::open(&server, "/v1/events?since=70000", "");
    only_new.chunk();
    server.record_event("three");
    assert!(only_new.events().starts_with(&format!("id: {}\n", start + 3)));
    let bad = server.call("GET", "/v1/events", &format!("{ACCEPT}Last-Event-ID: x\r\n"), None);
    bad.problem(400, "invalid_parameter");
}

#[test]
fn idle_streams_send_heartbeats() {
    let server = TestServer::with(|options, _| options.event_heartbeat = Duration::from_millis(10));
    let mut follower = Follower::open(&server, &format!("/v1/events?since={}", last_seq(&server)), "");
    follower.chunk();
    for _ in 0..3 {
        assert_eq!(follower.chunk(), ": heartbeat\n\n");
    }
}

/// A client that reads too slowly learns how many events it missed, and continues in order.
#[test]
fn slow_clients_learn_what_they_missed() {
    let server = TestServer::start();
    let start = last_seq(&server);
    for i in 0..EVENTS_MAX + 7 {
        server.record_event(&i.to_string());
    }
    let head = format!("Last-Event-ID: {}\r\n", start + 2);
    let mut follower = Follower::open(&server, "/v1/events", &head);
    follower.chunk();
    let piece = follower.events();
    let expected = format!("event: missed\ndata: {{\"missed\":5}}\n\nid: {}\n", start + 8);
    assert!(piece.starts_with(&expected), "{piece}");
    let mut last = piece;
    while !last.contains(&format!("id: {}\n", start + EVENTS_MAX as u64 + 7)) {
        last = follower.events();
        assert!(!last.contains("missed"), "{last}");
    }
}

/// Streams have a limit of their own, take no permit of a request, and release theirs when they end.
#[test]
fn streams_are_bounded_and_cost_requests_nothing() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 1);
    let mut open: Vec<_> = (0..STREAMS_MAX).map(|_| Follower::open(&server, "/v1/events", "")).collect();
    let refused = server.call("GET", "/v1/events", ACCEPT, None).problem(429, "overloaded");
    assert_eq!(refused["limit"], STREAMS_MAX as u64);
    server.put("/v1/kv/a", "1").ok();
    server.get("/v1/events").ok();
    open.pop();
    let begun = std::time::Instant::now();
    let once_more = || {
        let mut conn = server.conn();
        conn.send("GET", "/v1/events", ACCEPT, None);
        conn.read(true).status
    };
    // The permit is released once the server notices that the client is gone.
    while once_more() == 429 {
        server.record_event("something to write");
        assert!(begun.elapsed() < Duration::from_secs(10), "never free");
    }
}

/// A client that stops reading is disconnected.
#[test]
fn stalled_streams_are_dropped() {
    for server in TestServer::both(|options, _| options.port.tcp_user_timeout = Duration::from_millis(300)) {
        let following = |count: u32| {
            let metrics = server.get("/metrics").text();
            metrics.contains(&format!("\nvaultdb_events_streams {count}\n"))
        };
        let _stalled = Follower::open(&server, "/v1/events", "");
        assert!(following(1));
        // More than the buffers of both ends hold, however the kernel grows them.
        let detail = "x".repeat(256 * 1024);
        let begun = std::time::Instant::now();
        while !following(0) {
            server.record_event(&detail);
            assert!(begun.elapsed() < Duration::from_secs(30), "never dropped");
        }
    }
}

/// A graceful stop ends streams properly and does not wait for them.
#[test]
fn streams_end_with_the_server() {
    let server = TestServer::with(|options, _| options.port.shutdown_timeout = UNREACHED);
    let mut follower = Follower::open(&server, "/v1/events", "");
    follower.chunk();
    drop(server.handle.stop(true));
    while !follower.events().is_empty() {}
    server.until_stopped();
}
