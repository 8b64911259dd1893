//! Probes, metrics, connections and shutdown.

use std::io::Read;
use std::time::Duration;

use vaultdb_actors::replica::Replica;
use vaultdb_actors::{IntegrityStatus, ProposeError, Stage};
use vaultdb_kit::fake_node::Reaction;

use crate::members::{cluster, store};
use crate::server::{until, TestServer, UNREACHED};

#[test]
fn probes() {
    let server = TestServer::start();
    for target in ["/livez", "/readyz"] {
        let answer = server.get(target);
        assert_eq!((answer.status, &*answer.text()), (200, "ok\n"));
    }
    assert_eq!(server.get("/livez?verbose").text(), "[+]process ok\n[+]store ok\n");
    assert!(server.get("/readyz?verbose").text().contains("\n[+]linearizable_read ok\n"));

    server.fake.set(|behavior| behavior.reads_hang = true);
    assert_eq!(server.get("/livez").status, 200);
    let problem = server.get("/readyz?timeout=50ms").problem(503, "no_leader");
    assert!(problem["detail"].as_str().unwrap().contains("linearizable_read"));
    let listed = server.get("/readyz?timeout=50ms&verbose");
    assert_eq!(listed.status, 503);
    assert!(listed.text().contains("\n[-]linearizable_read "), "{}", listed.text());

    server.fake.set(|behavior| behavior.store_fails = true);
    assert_eq!(server.get("/livez?verbose").status, 503);
    server.get("/livez").problem(503, "starting");
}

#[test]
fn readiness_does_not_wait_for_a_large_delete() {
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.reads_hang = true);
    server.get("/readyz?timeout=200ms").problem(503, "no_leader");
    server.fake.set(|behavior| behavior.store.large_txn_age = std::time::Duration::from_secs(1));
    assert_eq!(server.get("/readyz").status, 200);
}

#[test]
fn a_node_that_waits_for_others_is_alive_but_not_ready() {
    let server = TestServer::starting();
    assert_eq!(server.get("/livez").status, 200);
    assert_eq!(server.get("/livez?verbose").text(), "[+]process ok\n");
    server.get("/readyz").problem(503, "starting");
}

/// Every line is well formed, and each metric has one type.
#[test]
fn metrics() {
    let server = TestServer::start();
    server.put("/v1/kv/secret", "1").ok();
    server.get("/v1/kv/secret");
    server.get("/v1/kv/absent");
    server.get("/nowhere");
    server.record_event("panicked");
    let integrity =
        IntegrityStatus { scrubbed_bytes: 5, errors: 1, last_scrub_ms: Some(1_500), ..Default::default() };
    server.fake.set(|behavior| {
        (behavior.cluster, behavior.store, behavior.integrity) = (Some(cluster()), store(), integrity);
    });
    server.fake.stages().record(Stage::Apply, Duration::from_micros(40));
    server.fake.react(None, Reaction::Refuse(ProposeError::Overloaded));
    server.put("/v1/kv/secret", "2").problem(429, "overloaded");
    let answer = server.get("/metrics");
    assert_eq!(answer.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    let text = answer.text();
    let mut typed = Vec::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            assert!(name.starts_with("vaultdb_") && ["gauge", "counter", "histogram"].contains(&kind));
            assert!(!typed.contains(&name), "{name} twice");
            typed.push(name);
        } else if !line.starts_with("# HELP ") {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            let name = series.split('{').next().unwrap();
            let family = typed.last().unwrap();
            let suffix = name.strip_prefix(family).unwrap_or_else(|| panic!("{line} under {family}"));
            assert!(["", "_bucket", "_sum", "_count"].contains(&suffix), "{line}");
        }
    }
    for line in [
        "vaultdb_server_has_leader 1",
        "vaultdb_server_is_leader 1",
        "vaultdb_raft_term 3",
        "vaultdb_raft_committed_index 119",
        "vaultdb_raft_applied_index 118",
        "vaultdb_raft_proposals_committed 1",
        "vaultdb_raft_proposals_failed 1",
        "vaultdb_raft_proposals_pending 0",
        "vaultdb_replication_lag_entries{peer=\"node\\\"1\"} 7",
        "vaultdb_store_revision 2",
        "vaultdb_store_disk_bytes 4096",
        "vaultdb_cache_hits_total 3",
        "vaultdb_cache_misses_total 4",
        "vaultdb_integrity_scrubbed_bytes_total 5",
        "vaultdb_integrity_errors_total 1",
        "vaultdb_integrity_last_scrub_timestamp_seconds 1.5",
        "vaultdb_component_restarts_total{component=\"store\"} 0",
        "vaultdb_component_healthy{component=\"store\"} 1",
        "vaultdb_server_build_info{version=\"test\"} 1",
        "vaultdb_events_total{component=\"test\",what=\"restarted\"} 1",
        "vaultdb_events_streams 0",
        "vaultdb_http_requests_total{route=\"/v1/kv/{key}\",method=\"PUT\",status=\"200\"} 1",
        "vaultdb_http_requests_total{route=\"/v1/kv/{key}\",method=\"GET\",status=\"200\"} 1",
        "vaultdb_http_requests_total{route=\"/v1/kv/{key}\",method=\"GET\",status=\"404\"} 1",
        "vaultdb_http_requests_total{route=\"unknown\",method=\"GET\",status=\"404\"} 1",
        "vaultdb_http_request_duration_seconds_count{route=\"/v1/kv/{key}\"} 4",
        "vaultdb_http_request_duration_seconds_bucket{route=\"/v1/kv/{key}\",le=\"+Inf\"} 4",
        "vaultdb_wal_fsync_duration_seconds_count 0",
        "vaultdb_write_stage_duration_seconds_bucket{stage=\"apply\",le=\"0.00005\"} 1",
        "vaultdb_write_stage_duration_seconds_sum{stage=\"apply\"} 0.00004",
        "vaultdb_write_stage_duration_seconds_count{stage=\"quorum\"} 0",
    ] {
        assert!(text.lines().any(|have| have == line), "no {line} in\n{text}");
    }
    assert!(!text.contains("secret"), "a key must never be a label");
}

/// A leader without a quorum does not count as a leader.
#[test]
fn leader_without_a_quorum() {
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.leads_without_quorum = true);
    let answer = server.get("/metrics");
    let text = answer.text();
    for line in ["vaultdb_server_has_leader 0", "vaultdb_server_is_leader 0"] {
        assert!(text.lines().any(|have| have == line), "no {line} in\n{text}");
    }
}

/// While the dispatcher hangs, the number of pending writes is unknown, but counters keep their values.
#[test]
fn metrics_while_the_dispatcher_hangs() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    server.post("/v1/faults", r#"{"kind":"actor_hang","component":"dispatcher","duration":"2s"}"#).ok();
    let metrics = || server.get("/metrics").text();
    until("the dispatcher hangs", || !metrics().contains("vaultdb_raft_proposals_pending"));
    let text = metrics();
    for line in ["vaultdb_raft_proposals_committed 1", "vaultdb_raft_proposals_failed 0"] {
        assert!(text.lines().any(|have| have == line), "no {line} in\n{text}");
    }
    assert!(text.contains("\nvaultdb_server_leader_changes_total "), "{text}");
    server.get("/v1/events").ok();
}

/// A client may close its sending side and still read the answer, but not wait for long: it looks like one that is gone.
#[test]
fn half_closed_clients_are_answered() {
    for server in TestServer::both(|_, _| ()) {
        server.fake.hold_batches();
        let mut conn = server.conn();
        conn.send("PUT", "/v1/kv/a", "Connection: close\r\n", Some(b"1"));
        conn.close_sending();
        until("the write is sent", || server.fake.batches_sent() == 1);
        server.fake.batch_permits.add_permits(1);
        conn.read(false).ok();
        assert!(conn.is_closed());
        server.fake.hold_reads();
        conn = server.conn();
        conn.send("GET", "/v1/kv/a?timeout=60s", "", None);
        conn.close_sending();
        assert!(conn.is_closed());
    }
}

#[test]
fn a_watch_ends_when_its_client_closes_the_sending_side() {
    let server =
        TestServer::with(|options, _| options.event_heartbeat = Duration::from_secs(3_600)).upgraded();
    let mut stream = std::net::TcpStream::connect(server.addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    std::io::Write::write_all(&mut stream, b"GET /v1/watch?prefix=a HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    // The response has begun before the client closes.
    stream.peek(&mut [0]).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(std::io::read_to_string(stream).unwrap().starts_with("HTTP/1.1 200"));
}

/// A graceful stop answers requests in flight and accepts no new ones.
#[test]
fn graceful_stop_drains() {
    let server = TestServer::with(|options, _| options.port.shutdown_timeout = Duration::from_secs(5));
    server.fake.hold_batches();
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/a", "", Some(b"1"));
    until("the write is sent", || server.fake.batches_sent() == 1);
    drop(server.handle.stop(true));
    while std::net::TcpStream::connect(server.addr).is_ok_and(|mut late| {
        late.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        !matches!(late.read(&mut [0]), Ok(0))
    }) {}
    server.fake.batch_permits.add_permits(1);
    conn.read(false).ok();
    assert_eq!(server.fake.value(b"a").unwrap(), b"1");
}

#[test]
fn idle_connections_do_not_delay_a_stop() {
    for server in TestServer::both(|options, _| options.port.shutdown_timeout = UNREACHED) {
        let mut idle = server.conn();
        idle.call("PUT", "/v1/kv/a", "", Some(b"1")).ok();
        drop(server.handle.stop(true));
        assert!(idle.is_closed());
        server.until_stopped();
    }
}
