//! Limits on sizes and on requests in flight.

use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::client::Chunks;
use crate::server::{until, TestServer};

const VALUE_BYTES_MAX: usize = 1536 * 1024;

/// The limit is inclusive, with and without `Content-Length`.
#[test]
fn value_size() {
    let server = TestServer::start();
    let value = vec![b'v'; VALUE_BYTES_MAX];
    server.put("/v1/kv/fits", &value).ok();
    assert_eq!(server.get("/v1/kv/fits").body, value);

    let problem = server.put("/v1/kv/over", vec![b'v'; VALUE_BYTES_MAX + 1]).problem(413, "value_too_large");
    assert_eq!((&problem["limit"], &problem["applied"]), (&VALUE_BYTES_MAX.into(), &"no".into()));

    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/over", "Transfer-Encoding: chunked\r\n", None);
    conn.write_all(format!("{:x}\r\n", VALUE_BYTES_MAX + 1).as_bytes()).unwrap();
    conn.write_all(&vec![b'v'; VALUE_BYTES_MAX + 1]).unwrap();
    conn.write_all(b"\r\n0\r\n\r\n").unwrap();
    assert_eq!(conn.read(false).problem(413, "value_too_large")["limit"], VALUE_BYTES_MAX);
    assert_eq!(server.fake.value(b"over"), None);

    let json = format!("{{\"k\":\"{}\"}}", "v".repeat(VALUE_BYTES_MAX + 1));
    assert_eq!(server.post("/key", json).problem(413, "value_too_large")["limit"], VALUE_BYTES_MAX);
}

/// A `Content-Length` over the limit is refused before the body arrives.
#[test]
fn announced_length_is_refused_at_once() {
    let server = TestServer::start();
    for head in ["Content-Length: 99999999999\r\n", "Content-Length: 1572865\r\nExpect: 100-continue\r\n"] {
        let mut conn = server.conn();
        conn.send("PUT", "/v1/kv/k", head, None);
        conn.read(false).problem(413, "value_too_large");
    }
}

#[test]
fn configured_value_size() {
    let server = TestServer::with(|options, _| options.port.limits.value_bytes_max = 4);
    server.put("/v1/kv/k", "1234").ok();
    assert_eq!(server.put("/v1/kv/k", "12345").problem(413, "value_too_large")["limit"], 4);
    assert_eq!(server.post("/key", r#"{"k":"12345"}"#).problem(413, "value_too_large")["limit"], 4);
}

/// A batch has limits on its pairs, its bytes and its JSON.
#[test]
fn batch_size() {
    let server = TestServer::start();
    let batch = |pairs: usize, value: &str| {
        let pairs: Vec<String> = (0..pairs).map(|i| format!("\"k{i}\":\"{value}\"")).collect();
        format!("{{{}}}", pairs.join(","))
    };
    server.post("/key", batch(128, "v")).ok();
    assert_eq!(server.post("/key", batch(129, "v")).problem(413, "batch_too_large")["limit"], 128);
    let problem = server.post("/key", batch(300, "v")).problem(413, "batch_too_large");
    assert!(problem["detail"].as_str().unwrap().contains("300"), "{problem}");
    let problem = server.post("/key", batch(5, &"v".repeat(1_000_000))).problem(413, "batch_too_large");
    assert_eq!((&problem["limit"], &problem["applied"]), (&(4 * 1024 * 1024).into(), &"no".into()));
    // Escapes that clients commonly write fit, although the text is larger than the batch may be.
    server.post("/key", batch(4, &"\\u00e9".repeat(500_000))).ok();
    let problem = server.post("/key", batch(14, &"v".repeat(1_000_000))).problem(413, "batch_too_large");
    assert!(problem["limit"].as_u64().unwrap() > 12 * 1024 * 1024);
    assert_eq!(server.post("/join", vec![b' '; 70_000]).problem(413, "body_too_large")["limit"], 65_536);
}

/// Refused bodies do not affect other connections.
#[test]
fn refused_bodies() {
    let server = TestServer::start();
    let mut other = server.conn();
    other.call("PUT", "/v1/kv/a", "", Some(b"1")).ok();
    for _ in 0..20 {
        server.put("/v1/kv/b", vec![0; 3 * VALUE_BYTES_MAX]).problem(413, "value_too_large");
    }
    assert_eq!(other.call("GET", "/v1/kv/a", "", None).body, b"1");
}

#[test]
fn content_encoding() {
    let server = TestServer::start();
    let answer = server.call("PUT", "/v1/kv/a", "Content-Encoding: gzip\r\n", Some(b"x"));
    assert_eq!(answer.problem(415, "unsupported_media_type")["applied"], "no");
    server.call("PUT", "/v1/kv/a", "Content-Encoding: identity\r\n", Some(b"x")).ok();
}

/// At the limit of requests in flight, more are refused at once, except for probes and administration. A request whose
/// client disconnects releases its permit, too.
#[test]
fn admission() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 2);
    server.fake.hold_reads();
    let mut waiting: Vec<_> = (0..2).map(|_| server.conn()).collect();
    for conn in &mut waiting {
        conn.send("GET", "/v1/kv/a?timeout=60s", "", None);
    }
    server.until_in_flight(2);

    let refused = server.put("/v1/kv/a", "1");
    let problem = refused.problem(429, "overloaded");
    assert_eq!((&problem["applied"], &problem["limit"]), (&"no".into(), &2.into()));
    assert!(server.get("/v1/kv/a").problem(429, "overloaded").get("applied").is_none());
    for target in ["/livez", "/status", "/metrics", "/v1/members", "/"] {
        assert_eq!(server.get(target).status, 200);
    }
    server.post("/v1/leader", r#"{"name":"node1"}"#).ok();
    let mut backup = Chunks::get(server.conn(), "/v1/snapshot?consistency=stale", "");
    while backup.next().unwrap().is_some() {}

    server.fake.read_permits.add_permits(1_000);
    for conn in &mut waiting {
        conn.read(false).problem(404, "key_not_found");
    }
    server.put("/v1/kv/a", "1").ok();

    // Clients that disconnect while their request waits.
    server.fake.hold_reads();
    for _ in 0..2 {
        server.conn().send("GET", "/v1/kv/a?timeout=60s", "", None);
    }
    server.until_in_flight(2);
    server.until_in_flight(0);
    server.put("/v1/kv/a", "2").ok();
}

/// Reads that wait for a revision get a quarter of the places, and end when their clients disconnect.
#[test]
fn waiting_reads() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 8);
    server.fake.hold_reads();
    let begin = |target: &str| {
        let mut conn = server.conn();
        conn.send("GET", &format!("{target}?min_revision=9&timeout=60s"), "", None);
        conn
    };
    let waiting = [begin("/v1/kv/a"), begin("/v1/kv")];
    until("both wait", || server.fake.waiting_reads() == 2);
    for target in ["/v1/kv/a", "/v1/kv", "/v1/writes/1-1"] {
        assert_eq!(begin(target).read(false).problem(429, "overloaded")["limit"], 2);
    }
    server.put("/v1/kv/a", "1").ok();
    drop(waiting);
    until("none waits", || server.fake.waiting_reads() == 0);
    server.until_in_flight(0);
}

#[test]
fn body_bytes_in_flight() {
    let server = TestServer::with(|options, _| options.edge.body_bytes_in_flight_max = 1_000);
    server.fake.hold_batches();
    let mut first = server.conn();
    first.send("PUT", "/v1/kv/a", "", Some(&[b'a'; 900]));
    until("the first write is sent", || server.fake.batches_sent() == 1);
    assert_eq!(server.put("/v1/kv/b", [b'b'; 500]).problem(429, "overloaded")["limit"], 1_000);
    server.fake.batch_permits.add_permits(2);
    first.read(false).ok();
    server.put("/v1/kv/b", [b'b'; 500]).ok();
}

/// Bodies that pause get a quarter of the bytes, so that others find room, and must arrive at a minimum rate.
#[test]
fn slow_bodies() {
    let server = TestServer::with(|options, _| options.edge.body_bytes_in_flight_max = 4_000);
    let begin = || {
        let mut conn = server.conn();
        conn.send("PUT", "/v1/kv/a?timeout=60s", "Content-Length: 901\r\n", None);
        conn.write_all(&[b'a'; 900]).unwrap();
        conn
    };
    let mut slow = [begin(), begin(), begin(), begin()];
    until("three are refused", || {
        slow.iter_mut().map(|conn| usize::from(conn.is_answered())).sum::<usize>() >= 3
    });
    server.put("/v1/kv/b", [b'b'; 3_000]).ok();
    let mut answers = slow.map(|mut conn| conn.read(false));
    answers.sort_by_key(|answer| answer.status);
    assert_eq!(answers[0].problem(408, "request_timeout")["applied"], "no");
    for refused in &answers[1..] {
        assert_eq!(refused.problem(429, "overloaded")["limit"], 1_000);
    }
}

#[test]
fn a_slow_body_that_is_alone_may_have_any_size() {
    let server = TestServer::with(|options, _| options.edge.body_bytes_in_flight_max = 4_000);
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/a?timeout=60s", "Content-Length: 3000\r\n", None);
    conn.write_all(&[b'a'; 1_500]).unwrap();
    until("it counts as slow", || {
        server.get("/metrics").text().contains("\nvaultdb_http_requests_waiting 1\n")
    });
    conn.write_all(&[b'a'; 1_500]).unwrap();
    conn.read(false).ok();
}

/// Answers count until their clients have read them or disconnect. At the limit, small ones are still sent.
#[test]
fn unread_answers() {
    // More than the kernel buffers for a connection.
    const BYTES: usize = 16 * 1024 * 1024;
    let servers = TestServer::both(|options, _| {
        options.port.limits.value_bytes_max = BYTES;
        options.port.unsent_bytes_max = BYTES + 1;
    });
    for server in servers {
        let until_unsent = |bytes: usize| {
            let line = format!("\nvaultdb_http_unsent_bytes {bytes}\n");
            until("the number of unsent bytes", || server.get("/metrics").text().contains(&line));
        };
        let value: Vec<u8> = (0..BYTES).map(|at| (at / 7) as u8).collect();
        server.put("/v1/kv/large", &value).ok();
        server.put("/v1/kv/small", "1").ok();
        let mut unread: Vec<_> = (0..2).map(|_| server.conn()).collect();
        for conn in &mut unread {
            conn.send("GET", "/v1/kv/large", "", None);
        }
        until_unsent(2 * BYTES);

        let refused = server.get("/v1/kv/large").problem(429, "overloaded");
        assert_eq!(refused["limit"], BYTES + 1);
        server.get("/v1/kv").problem(429, "overloaded");
        assert_eq!(server.fake.pages.load(Ordering::SeqCst), 0, "refused before the page is read");
        assert_eq!(server.get("/v1/kv/small").body, b"1");

        assert!(unread.pop().unwrap().read(false).body == value);
        until_unsent(BYTES);
        assert!(server.get("/v1/kv/large").body == value);
        drop(unread);
        until_unsent(0);
    }
}

/// The connection of a client that takes nothing is closed while more waits for it.
#[test]
fn stalled_clients() {
    const BYTES: usize = 16 * 1024 * 1024;
    let servers = TestServer::both(|options, _| {
        options.port.limits.value_bytes_max = BYTES;
        options.port.stall_timeout = Duration::from_millis(100);
    });
    for server in servers {
        server.put("/v1/kv/large", vec![0; BYTES]).ok();
        let mut stalled = server.conn();
        stalled.send("GET", "/v1/kv/large", "", None);
        let answered =
            "vaultdb_http_requests_total{route=\"/v1/kv/{key}\",method=\"GET\",status=\"200\"} 1\n";
        until("the connection is closed", || {
            let metrics = server.get("/metrics");
            metrics.text().contains(answered) && metrics.text().contains("\nvaultdb_http_unsent_bytes 0\n")
        });
    }
}

/// A client that disconnects in the middle of a body releases its permit.
#[test]
fn abandoned_bodies() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 1);
    for _ in 0..2 {
        let mut conn = server.conn();
        conn.send("PUT", "/v1/kv/a", "Content-Length: 10\r\n", None);
        conn.write_all(b"123").unwrap();
        drop(conn);
        while server.put("/v1/kv/b", "1").status == 429 {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    assert_eq!(server.fake.value(b"a"), None);
}

/// What follows an answered request must become a request in time. Idle connections and requests that wait stay.
#[test]
fn unfinished_requests_after_the_first() {
    let server = TestServer::with(|options, _| options.port.request_head_timeout = Duration::from_secs(2));
    let mut idle = server.conn();
    idle.call("PUT", "/v1/kv/a", "", Some(b"1")).ok();
    server.fake.hold_reads();
    let mut waiting = server.conn();
    assert_eq!(waiting.call("GET", "/status", "", None).status, 200);
    waiting.send("GET", "/v1/kv/a?timeout=60s", "", None);
    server.until_in_flight(1);
    waiting.write_all(b"GET /sta").unwrap();

    let parts = [("", "GET /sta"), ("", "\r\n"), ("Transfer-Encoding: chunked\r\n", "")];
    let unfinished = parts.map(|(head, rest)| {
        let mut conn = server.conn();
        assert_eq!(conn.call("GET", "/status", head, None).status, 200);
        conn.write_all(rest.as_bytes()).unwrap();
        conn
    });
    for (mut conn, part) in unfinished.into_iter().zip(parts) {
        assert!(conn.is_closed(), "{part:?}");
    }
    server.fake.read_permits.add_permits(1_000);
    assert_eq!(waiting.read(false).body, b"1");
    idle.call("PUT", "/v1/kv/a", "", Some(b"2")).ok();
}
