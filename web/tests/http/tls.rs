//! What TLS adds to a connection. The limits of connections are tested with and without it.

use std::io::Write;
use std::time::Duration;

use crate::client::Conn;
use crate::server::{TestServer, UNREACHED};

#[test]
fn plain_requests_are_told_to_use_https() {
    let server = TestServer::secure(|_, _| ());
    for body in [None, Some(vec![b'v'; 100_000])] {
        let mut plain = Conn::open(server.addr, None);
        plain.send("PUT", "/v1/kv/a", "", body.as_deref());
        let answer = plain.read(false);
        assert_eq!(answer.status, 400);
        assert!(answer.text().starts_with("this port needs https: "), "{answer:?}");
        assert!(plain.is_closed());
    }
    assert_eq!(server.fake.value(b"a"), None);
}

/// A handshake has a time limit, and delays no stop of the server.
#[test]
fn unfinished_handshakes_end() {
    for start in [&[][..], &[22], &[22, 3, 1, 0, 200, 1]] {
        let server =
            TestServer::secure(|options, _| options.port.request_head_timeout = Duration::from_millis(200));
        let mut silent = Conn::open(server.addr, None);
        silent.write_all(start).unwrap();
        assert!(silent.is_closed(), "{start:?}");
    }
    let server = TestServer::secure(|options, _| {
        options.port.request_head_timeout = UNREACHED;
        options.port.shutdown_timeout = UNREACHED;
    });
    let mut silent = Conn::open(server.addr, None);
    silent.write_all(&[22]).unwrap();
    // The server has accepted the connection before this one.
    server.get("/status").ok();
    drop(server.handle.stop(true));
    assert!(silent.is_closed());
    server.until_stopped();
}

/// Large values arrive unchanged, in both directions and on one connection.
#[test]
fn values_arrive_unchanged() {
    let server = TestServer::secure(|_, _| ());
    let mut conn = server.conn();
    for size in [0, 1, 16 * 1024, 300_000, 1024 * 1024] {
        let value: Vec<u8> = (0..size).map(|at| (at / 7) as u8).collect();
        conn.call("PUT", "/v1/kv/a", "", Some(&value)).ok();
        assert!(conn.call("GET", "/v1/kv/a", "", None).body == value, "{size}");
    }
}

/// Redirects lead to a port that needs https.
#[test]
fn redirects_name_https() {
    let server = TestServer::secure(|_, _| ());
    server.fake.set(|behavior| behavior.http_address = "node1:11000".into());
    server.fake.lead(Some(1));
    let answer = server.put("/v1/kv/a?redirect=true", "1");
    assert_eq!(
        (answer.status, answer.header("location")),
        (307, Some("https://node1:11000/v1/kv/a?redirect=true"))
    );
}
