//! Where a request ends, and what a client can make the parser of HTTP keep in memory.

use std::io::Write;

use vaultdb_kit::http::framing::Port;

use crate::server::TestServer;

const CONDITIONAL_READ: &str =
    "GET /v1/kv/a?consistency=stale HTTP/1.1\r\nHost: localhost\r\nIf-None-Match: *\r\n\r\n";

fn port(server: &TestServer) -> Port<'_> {
    Port {
        address: server.addr,
        fake: &server.fake,
        put: |key, value| (format!("PUT /v1/kv/{key}"), value.into()),
    }
}

#[test]
fn a_bare_line_feed_in_chunks_lets_no_body_run_as_a_request() {
    port(&TestServer::start()).assert_bare_line_feeds_refused();
}

#[test]
fn a_quoted_chunk_extension_has_no_line_break_or_control() {
    let server = TestServer::start();
    for extension in ["a=\"", "a=\"\\\"", "a=\"\\", "a=\"\0\""] {
        port(&server).assert_chunks_refused(&format!("SIZE;{extension}\r\nDATA\r\n0\r\n\r\n"));
    }
}

#[test]
fn chunk_extensions_and_trailers_are_limited() {
    port(&TestServer::start()).assert_endless_framing_refused();
}

#[test]
fn valid_chunk_extensions_and_trailers_are_ignored() {
    port(&TestServer::start()).assert_extensions_and_trailers_ignored();
}

#[test]
fn the_length_of_a_body_holds_beside_an_offer_of_websocket() {
    port(&TestServer::start()).assert_length_holds_beside_an_upgrade();
}

#[test]
fn a_huge_header_name_is_refused() {
    port(&TestServer::start()).assert_long_header_names_refused();
}

#[test]
fn unread_answers_without_a_body_stop_the_reading() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    assert_eq!(port(&server).assert_unread_answers_stop_the_reading(CONDITIONAL_READ), 304);
}

/// Together they are more than actix-http buffers.
#[test]
fn all_requests_behind_answers_without_a_body_are_answered() {
    const READS: usize = 500;
    for server in TestServer::both(|_, _| ()) {
        server.put("/v1/kv/a", "1").ok();
        let mut conn = server.conn();
        for _ in 0..READS {
            conn.send("GET", "/v1/kv/a?consistency=stale", "If-None-Match: *\r\n", None);
        }
        conn.send("PUT", "/v1/kv/a", "", Some(b"2"));
        conn.flush().unwrap();
        for _ in 0..READS {
            assert_eq!(conn.read(false).status, 304);
        }
        conn.read(false).ok();
    }
}
