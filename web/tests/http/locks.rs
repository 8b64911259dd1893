//! `/v1/locks/{name}`.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use serde_json::json;

use vaultdb_actors::{watch_stats, ProposeError};
use vaultdb_kit::fake_node::Reaction;
use vaultdb_kv::{Key, ReadError};

use crate::access::grants;
use crate::client::Conn;
use crate::leases::{grant, lease_count, lease_of, TTL};
use crate::server::{until, TestServer};

const LOCK: &str = "/v1/locks/job";
const TRY: &str = "/v1/locks/job?timeout=1ms";

fn with_lease(lease: &str) -> Vec<u8> {
    json!({ "lease": lease }).to_string().into()
}

fn waiting(server: &TestServer) -> u64 {
    server.get(LOCK).ok()["waiting"].as_u64().unwrap()
}

fn enqueue(server: &TestServer, mut conn: Conn, body: &[u8]) -> Conn {
    let before = waiting(server);
    conn.send("POST", "/v1/locks/job?timeout=60s", "", Some(body));
    until("the request waits", || waiting(server) > before);
    conn
}

fn release(server: &TestServer, lease: &str) -> bool {
    server.delete(&format!("{LOCK}?lease={lease}")).ok()["released"] == true
}

#[test]
fn taking_and_releasing_can_be_repeated() {
    let server = TestServer::start();
    let lease = grant(&server);
    let take = || server.post(TRY, json!({"lease": lease, "holder": "ada"}).to_string()).ok();
    let held = take();
    assert_eq!(take(), held);
    assert_eq!(server.fake.value(format!("job/{lease}").as_bytes()).unwrap(), b"ada");
    assert!(!release(&server, &grant(&server)));
    let state =
        json!({"locked": true, "lease": lease, "fence": held["fence"], "holder": "ada", "waiting": 0});
    assert_eq!(server.get(LOCK).ok(), state);
    assert!(release(&server, &lease) && !release(&server, &lease));
    assert_eq!(server.get(LOCK).ok(), json!({"locked": false, "waiting": 0}));
}

#[test]
fn waiters_get_the_lock_in_order_with_growing_fences() {
    let server = TestServer::start();
    let mut held = server.post(LOCK, TTL).ok();
    for mut waiter in [(); 5].map(|()| enqueue(&server, server.conn(), TTL)) {
        assert!(!waiter.is_answered());
        assert!(release(&server, held["lease"].as_str().unwrap()));
        let next = waiter.read(false).ok();
        assert!(next["fence"].as_u64() > held["fence"].as_u64());
        held = next;
    }
}

#[test]
fn a_waiter_that_times_out_or_disconnects_leaves_the_queue() {
    let server = TestServer::start();
    server.post(LOCK, TTL).ok();
    for body in [TTL, &with_lease(&grant(&server))] {
        server.post(TRY, body).problem(409, "locked");
        assert_eq!(waiting(&server), 0);
        drop(enqueue(&server, server.conn(), body));
        until("only the clients' leases are left", || waiting(&server) == 0 && lease_count(&server) == 2);
    }
}

/// How often the key of a request was written.
fn claims(server: &TestServer, lease: &str) -> u64 {
    server.fake.store.get(&Key::new(format!("job/{lease}")).unwrap()).unwrap().map_or(0, |key| key.version)
}

#[test]
fn a_repeated_request_outlives_the_cleanup_of_its_first_attempt() {
    let server = TestServer::start();
    let (holder, lease) = (lease_of(server.post(LOCK, TTL)), grant(&server));
    let (first, mut second) = (enqueue(&server, server.conn(), &with_lease(&lease)), server.conn());
    let watchers = || server.on_node(watch_stats).watchers;
    second.send("POST", "/v1/locks/job?timeout=60s", "", Some(&with_lease(&lease)));
    until("both wait", || watchers() == 4);
    let sent = server.fake.commands_sent();
    drop(first);
    until("the first has left", || server.fake.commands_sent() > sent && watchers() <= 2);
    release(&server, &holder);
    assert_eq!(lease_of(second.read(false)), lease);
}

/// A request that gives up must not take the lock from one that has acquired it with the same key.
#[test]
fn a_late_cleanup_spares_a_lock_that_was_acquired_meanwhile() {
    let server = TestServer::start();
    let (holder, lease) = (lease_of(server.post(LOCK, TTL)), grant(&server));
    let [mut first, mut second] = [enqueue(&server, server.conn(), &with_lease(&lease)), server.conn()];
    second.send("POST", "/v1/locks/job?timeout=60s", "", Some(&with_lease(&lease)));
    let watchers = || server.on_node(watch_stats).watchers;
    until("both wait", || watchers() == 4);
    give_up_without_quorum(&server, second);
    release(&server, &holder);
    first.read(false).ok();
    server.fake.leaderless.send_replace(Duration::ZERO);
    until("the cleanup has ended", || watchers() == 0);
    assert_eq!((server.get(LOCK).ok()["lease"].as_str(), claims(&server, &lease)), (Some(&*lease), 3));
}

/// Returns once both the request and its cleanup have failed to leave the queue.
fn give_up_without_quorum(server: &TestServer, waiter: Conn) {
    let sent = server.fake.commands_sent();
    server.fake.leaderless.send_replace(Duration::from_secs(1));
    server.fake.react(None, Reaction::Refuse(ProposeError::Unknown { reason: "lost".into() }));
    drop(waiter);
    until("it has tried twice", || server.fake.commands_sent() == sent + 2);
    server.fake.react(None, Reaction::Commit);
}

/// The request fails before it has seen whether its key holds the lock.
#[test]
fn a_holder_that_asks_again_keeps_the_lock_and_is_told_so() {
    let server = TestServer::start();
    let body = with_lease(&grant(&server));
    let held = server.post(LOCK, &body).ok();
    let (mut again, reads) = (server.conn(), server.fake.read_requests.load(SeqCst));
    server.fake.hold_reads();
    again.send("POST", LOCK, "", Some(&body));
    until("it reads what it has written", || server.fake.read_requests.load(SeqCst) > reads);
    server.fake.set(|behavior| behavior.read_errors.push_back(ReadError::NoLeader));
    server.fake.read_permits.add_permits(100);
    assert_eq!(again.read(false).ok(), held);
}

#[test]
fn a_request_of_unknown_outcome_leaves_no_key() {
    let server = TestServer::start();
    let lease = grant(&server);
    for (reaction, revisions) in
        [(Reaction::LoseAnswer, 2), (Reaction::Refuse(ProposeError::Unknown { reason: "lost".into() }), 0)]
    {
        let before = server.fake.store.revision();
        server.fake.leaderless.send_replace(Duration::from_secs(1));
        server.fake.react(None, reaction);
        assert_eq!(server.post(LOCK, with_lease(&lease)).status, 504);
        server.fake.react(None, Reaction::Commit);
        server.fake.leaderless.send_replace(Duration::ZERO);
        until("the cleanup has ended", || {
            server.on_node(watch_stats).watchers == 0 && server.fake.keys() == 0
        });
        assert_eq!(server.fake.store.revision(), before + revisions);
    }
}

#[test]
fn a_waiter_whose_lease_ends_neither_gets_nor_passes_on_the_lock() {
    let server = TestServer::start();
    let (holder, ending) = (lease_of(server.post(LOCK, TTL)), grant(&server));
    let [mut first, mut second] =
        [&with_lease(&ending), TTL].map(|body| enqueue(&server, server.conn(), body));
    server.delete(&format!("/v1/leases/{ending}")).ok();
    first.read(false).problem(409, "locked");
    assert!(waiting(&server) == 1 && !second.is_answered());
    release(&server, &holder);
    second.read(false).ok();
}

#[test]
fn waiters_do_not_keep_the_holder_from_releasing() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 4);
    let holder = lease_of(server.post(LOCK, TTL));
    let mut waiters = [(); 6].map(|()| enqueue(&server, server.conn(), TTL));
    assert!(release(&server, &holder));
    waiters[0].read(false).ok();
}

#[test]
fn a_lock_needs_the_grant_for_all_its_keys() {
    let server = TestServer::secure(|_, _| ());
    let lease = grant(&server);
    let conn = |name, prefix: &str| server.conn_with(&server.token(name, grants("write", prefix), None));
    conn("narrow", &format!("job/{lease}"))
        .call("POST", LOCK, "", Some(&with_lease(&lease)))
        .problem(403, "forbidden");
    let own = lease_of(conn("ada", "job/").call("POST", LOCK, "", Some(TTL)));
    assert_eq!(server.get(&format!("/v1/leases/{own}")).ok()["owner"], "ada");
}

#[test]
fn a_waiter_whose_token_is_revoked_gets_no_lock() {
    let server = TestServer::secure(|_, _| ());
    let holder = lease_of(server.post(LOCK, TTL));
    let mut waiter = enqueue(&server, server.conn_with(&server.token("ada", grants("write", ""), None)), TTL);
    server.delete("/v1/tokens/ada").ok();
    waiter.read(false).problem(401, "unauthenticated");
    release(&server, &holder);
    until("the lock is free", || server.get(LOCK).ok()["locked"] == false);
}

#[test]
fn mistakes_leave_no_key_and_no_lease() {
    let server = TestServer::start();
    for body in ["", "{}", r#"{"ttl":"0s"}"#, r#"{"ttl":"5s","lease":"1"}"#, r#"{"ttl":"5s","wait":"1s"}"#] {
        assert_eq!(server.post(LOCK, body).status, 400, "{body}");
    }
    server.post(LOCK, with_lease("4d")).problem(404, "lease_not_found");
    server.post(&format!("/v1/locks/{}", "n".repeat(4095)), TTL).problem(413, "key_too_large");
    server.post("/v1/locks/job?timeout=61s", TTL).problem(400, "invalid_parameter");
    server.call("POST", LOCK, "Idempotency-Key: 1\r\n", Some(TTL)).problem(400, "invalid_parameter");
    server.delete(LOCK).problem(400, "invalid_parameter");
    until("nothing is left", || server.fake.keys() + lease_count(&server) == 0);
}

#[test]
fn a_client_that_has_closed_its_sending_side_gets_a_free_lock_but_does_not_wait() {
    let server = TestServer::start();
    let mut first = server.conn();
    first.send("POST", LOCK, "", Some(TTL));
    first.close_sending();
    first.read(false).ok();
    let mut waiter = enqueue(&server, server.conn(), TTL);
    waiter.close_sending();
    waiter.read(false).problem(409, "locked");
    assert_eq!(waiting(&server), 0);
}
