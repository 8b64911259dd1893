//! Requests that actix-web cannot read as HTTP: the error says why, and the connection is closed.

use std::io::Write;
use std::time::Duration;

use crate::client::Conn;
use crate::server::TestServer;

fn assert_refused(conn: &mut Conn, status: u16, code: &str) {
    assert_eq!(conn.read(false).problem(status, code)["applied"], "no");
    assert!(conn.is_closed());
}

#[test]
fn malformed_requests() {
    let server = TestServer::start();
    let long_target = format!("GET /v1/kv/{} HTTP/1.1\r\nHost: x", "k".repeat(70_000));
    let requests = [
        b"\x16\x03\x01\x02\x00".as_slice(),
        b"GET",
        b"POST /v1/incr/a HTTP/1.0",
        b"GET / HTTP/9.9\r\nHost: x",
        b"GET / HTTP/1.1",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nHost: localhost",
        b"GET / HTTP/1.1\r\nHost:",
        b"GET / HTTP/1.1\r\nHost: localhost@evil.example",
        b"GET / HTTP/1.1\r\nHost: evil.com/.local",
        b"GET http://user@localhost/ HTTP/1.1\r\nHost: localhost",
        b"GET * HTTP/1.1\r\nHost: localhost",
        b"DELETE /v1/kv/a#b HTTP/1.1\r\nHost: localhost",
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\nContent-Type: application/json",
        b"GET /a b HTTP/1.1\r\nHost: x",
        "GET /key/\u{e9} HTTP/1.1\r\nHost: x".as_bytes(),
        b"GET /key/<a> HTTP/1.1\r\nHost: x",
        b"GET / HTTP/1.1\r\nHost: x\r\nno colon",
        b"POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: x",
        b"POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2",
        b"POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked",
        long_target.as_bytes(),
    ];
    for (request, is_second) in requests.into_iter().flat_map(|request| [(request, false), (request, true)]) {
        let mut conn = server.conn();
        if is_second {
            conn.call("GET", "/v1/kv?limit=0", "", None).problem(400, "invalid_parameter");
        }
        conn.write_all(request).unwrap();
        conn.write_all(b"\r\n\r\n").unwrap();
        assert_refused(&mut conn, 400, "malformed_request");
    }
}

/// Valid requests before a malformed one on the same connection are answered.
#[test]
fn malformed_after_valid() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    let mut conn = server.conn();
    conn.write_all(b"GET /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(2).as_slice()).unwrap();
    conn.write_all(b"GET\r\n\r\n").unwrap();
    assert_eq!(conn.read(false).body, b"1");
    assert_eq!(conn.read(false).body, b"1");
    assert_eq!(conn.read(false).status, 400);
    assert!(conn.is_closed());
}

/// A body with broken framing is refused, and nothing is written.
#[test]
fn broken_chunks() {
    let server = TestServer::start();
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/a", "Transfer-Encoding: chunked\r\n", None);
    conn.write_all(b"3\r\nabc\r\nzz\r\n").unwrap();
    let answer = conn.read(false);
    assert_eq!(answer.problem(400, "invalid_parameter")["applied"], "no");
    assert_eq!(server.fake.value(b"a"), None);
}

#[test]
fn heads_too_large_or_too_slow() {
    let server =
        TestServer::with(|options, _| options.port.request_head_timeout = Duration::from_millis(200));
    let mut conn = server.conn();
    conn.write_all(b"GET / HTTP/1.1\r\nx: ").unwrap();
    conn.write_all(&[b'x'; 140_000]).unwrap();
    conn.read(false).problem(431, "headers_too_large");

    let mut slow = server.conn();
    slow.write_all(b"GET / HT").unwrap();
    assert_refused(&mut slow, 408, "request_timeout");
}

#[test]
fn a_client_that_sends_no_request_is_told_so() {
    for server in TestServer::both(|options, _| options.port.request_head_timeout = Duration::from_secs(1)) {
        assert_refused(&mut server.conn(), 408, "request_timeout");
    }
}

/// The node itself holds back the end of a head if many requests wait. A 408 would pass for the answer to the first.
#[test]
fn the_time_for_a_head_does_not_run_while_an_earlier_request_is_served() {
    const READS: usize = 40;
    let server = TestServer::with(|options, _| options.port.request_head_timeout = Duration::from_secs(1));
    server.put("/v1/kv/a", "1").ok();
    server.fake.hold_reads();
    let mut conn = server.conn();
    conn.write_all(&b"GET /v1/kv/a?timeout=60s HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(READS)).unwrap();
    server.until_in_flight(1);
    // Once a later connection has run out of time, this one would have, too.
    assert_refused(&mut server.conn(), 408, "request_timeout");
    server.fake.read_permits.add_permits(1_000);
    for _ in 0..READS {
        assert_eq!(conn.read(false).body, b"1");
    }
}

#[test]
fn a_part_of_a_head_behind_a_request_does_not_keep_the_connection_open() {
    let server = TestServer::with(|options, _| options.port.idle_timeout = Duration::from_secs(1));
    let mut conn = server.conn();
    conn.write_all(b"GET /status HTTP/1.1\r\nHost: localhost\r\n\r\nGET /sta").unwrap();
    assert_eq!(conn.read(false).status, 200);
    assert!(conn.is_closed());
}

/// A large value is written in pieces, of which each begins with this text.
#[test]
fn a_value_that_looks_like_a_refusal_is_not_replaced() {
    let server = TestServer::start();
    let value = b"HTTP/1.1 400 Bad".repeat(1 << 16);
    server.put("/v1/kv/a", &value).ok();
    assert!(server.get("/v1/kv/a").body == value);
}
