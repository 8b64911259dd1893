//! Bodies as Windows sends them, and durations, times and prefixes as people type them.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use vaultdb_kv::{unix_ms, version, Command, Grants};

use crate::server::TestServer;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn from_windows(json: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff} {json}\r\n");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    [text.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

#[test]
fn json_bodies_may_have_a_byte_order_mark_or_be_utf16() {
    let server = TestServer::start();
    server.fake.commit(Command::RaiseVersion { to: version::CLOCK_JUMPS });
    server.fake.set(|behavior| behavior.peer_takes_over = true);
    for (target, json) in [
        ("/key", r#"{"a":"Zoë"}"#),
        ("/v1/txn", r#"{"then":[{"set":{"key":"b","value":"Zoë"}}]}"#),
        ("/v1/leases", r#"{"ttl":"1h30m"}"#),
        ("/v1/compact", r#"{"revision":1}"#),
        ("/join", r#"{"id":"node1","addr":"h:12001"}"#),
        ("/v1/leader", ""),
    ] {
        for body in from_windows(json) {
            server.post(target, body).ok();
        }
    }
    assert_eq!([server.get("/v1/kv/a").text(), server.get("/v1/kv/b").text()], ["Zoë"; 2]);
    let cut_off = server.post("/key", b"\xff\xfe{\0}").problem(400, "invalid_json");
    assert!(cut_off["detail"].as_str().unwrap().contains("UTF-16"), "{cut_off}");
}

#[test]
fn a_value_keeps_its_byte_order_mark() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "\u{feff}1\r\n").ok();
    assert_eq!(server.get("/v1/kv/a").text(), "\u{feff}1\r\n");
}

#[test]
fn a_token_may_have_a_byte_order_mark() {
    let server = TestServer::secure(|_, _| ());
    let token = server.token("app", Grants { operator: true, ..Grants::default() }, None);
    server.conn_with(&format!("\u{feff}{token} ")).call("GET", "/status", "", None).ok();
}

#[test]
fn durations_have_days_and_several_units() {
    let server = TestServer::secure(|_, _| ());
    let before_ms = unix_ms();
    let created = server.post("/v1/tokens", r#"{"name":"app","ttl":"30d"}"#).ok();
    assert!((before_ms..=unix_ms()).contains(&(created["expires_ms"].as_u64().unwrap() - 30 * DAY_MS)));
    server.put("/v1/kv/a?ttl=1h+30m&timeout=9.5%20seconds", "1").ok();
}

#[test]
fn a_ttl_without_a_unit_is_answered_with_its_spelling() {
    let server = TestServer::secure(|_, _| ());
    for (target, body, spelling) in [
        ("/v1/leases", r#"{"ttl": 60}"#, r#""60s""#),
        ("/v1/locks/a", r#"{"ttl": 1.5}"#, r#""1.5s""#),
        ("/v1/tokens", r#"{"name": "app", "ttl": 3600}"#, r#""3600s""#),
    ] {
        let problem = server.post(target, body).problem(400, "invalid_json");
        assert!(problem["detail"].as_str().unwrap().contains(spelling), "{problem}");
    }
}

#[test]
fn times_are_local_to_the_given_zone() {
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.clock_ms = Some(unix_ms() - 3 * DAY_MS));
    server.fake.commit(Command::RaiseVersion { to: version::CLOCK_JUMPS });
    server.put("/v1/kv/a", "1").ok();
    server.fake.set(|behavior| behavior.clock_ms = None);
    server.put("/v1/kv/a", "2").ok();
    let diff = |query: &str| server.get(&format!("/v1/diff?{query}"));

    let age = diff("from=5+minutes+ago").ok();
    assert_eq!(age["from_ms"], age["now_ms"].as_u64().unwrap() - 300_000);
    let day = (Timestamp::now() - 48.hours()).to_zoned_datetime(TimeZone::UTC).date();
    let utc_ms = format!("{day}T23:59Z").parse::<Timestamp>().unwrap().as_millisecond();
    for query in ["+23:59&tz=Asia/Tokyo", "%2023:59&tz=%2B09:00", "T23:59%2B09:00&tz=UTC"] {
        assert_eq!(diff(&format!("from={day}{query}")).ok()["from_ms"], utc_ms - 9 * 3_600_000, "{query}");
    }
    diff("from=yesterday+14:05&tz=UTC").ok();

    for (query, reason) in [
        ("from=9999-01-01+14:05&tz=UTC", "in the future"),
        ("from=2&to=9999-01-01T00:00Z&tz=UTC", "in the future"),
        ("from=26-12-25+21:51:07&tz=UTC", "four digits"),
        ("from=2020-01-02T14:05:00+01:00", "%2B"),
        ("from=2020-01-02T14:05+01:00&tz=UTC", "%2B"),
        ("from=14:05&tz=+09:00", "%2B"),
        ("from=14:05", "needs tz"),
        ("from=14:05&tz=Mars", "Europe/Berlin"),
    ] {
        let problem = diff(query).problem(400, "invalid_parameter");
        assert!(problem["detail"].as_str().unwrap().contains(reason), "{query}: {problem}");
    }
    // Without a zone, a time in the future means the current state.
    assert_eq!(diff("from=2&to=9999-01-01T00:00Z").ok()["to"], 3);
    server.post("/v1/undo?prefix=a&to=yesterday+14:05&tz=UTC", "").ok();
    assert_eq!(server.get("/v1/kv/a").text(), "1");
}
