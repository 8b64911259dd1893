//! Pipelined linearizable reads share a confirmation by the leader only if that cannot make them stale.

use std::io::Write;

use vaultdb_kv::{Consistency, ReadError};

use crate::client::Conn;
use crate::server::{until, TestServer};

const GET: &str = "GET /v1/kv/a";
const STALE: &str = "GET /v1/kv/a?consistency=stale";
const PUT: &str = "PUT /v1/kv/a";

/// In one TCP segment.
fn send(conn: &mut Conn, requests: &[&str]) {
    let heads = requests
        .iter()
        .map(|request| format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n"));
    conn.write_all(heads.collect::<String>().as_bytes()).unwrap();
}

fn count_confirmations(server: &TestServer) -> usize {
    let reads = server.fake.reads.lock().unwrap();
    reads.iter().filter(|(wanted, _)| wanted.consistency == Consistency::Linearizable).count()
}

#[test]
fn reads_share_a_confirmation_up_to_the_next_write() {
    let server = TestServer::start();
    let mut conn = server.conn();
    let mut confirmations = |requests: &[&str]| {
        server.fake.reads.lock().unwrap().clear();
        send(&mut conn, requests);
        let last = requests.iter().map(|_| conn.read(false)).collect::<Vec<_>>().pop().unwrap();
        assert_eq!(last.header("vault-consistency"), Some("linearizable"));
        count_confirmations(&server)
    };
    assert_eq!(confirmations(&[GET; 20]), 1);
    let (shared, _) = server.fake.reads.lock().unwrap()[19];
    assert!(shared.min_revision.is_some(), "the store may have restarted since the confirmation");
    assert_eq!(confirmations(&[GET]), 1);
    assert_eq!(confirmations(&[STALE, GET]), 1);
    assert_eq!(confirmations(&[GET, GET, PUT, GET, GET]), 2);
    server.fake.set(|behavior| behavior.read_errors.push_back(ReadError::NoLeader));
    assert_eq!(confirmations(&[GET; 3]), 2);
}

#[test]
fn a_read_does_not_share_a_confirmation_that_began_before_it_arrived() {
    let server = TestServer::start();
    let (mut conn, confirmations) = (server.conn(), || count_confirmations(&server));
    server.fake.reads.lock().unwrap().clear();
    server.fake.hold_reads();
    send(&mut conn, &[GET; 2]);
    until("the first confirmation", || confirmations() == 1);
    send(&mut conn, &[GET]);
    server.fake.read_permits.add_permits(10);
    (0..3).for_each(|_| drop(conn.read(false)));
    assert_eq!(confirmations(), 2);
}
