//! Listings: pages and streams of one revision, their parameters, and what ends them.

use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde_json::{json, Value};
use vaultdb_actors::{LISTING_IDLE_MAX, PAGED_LISTINGS_MAX, STREAMED_LISTINGS_MAX};
use vaultdb_kv::{Consistency, ReadError};

use crate::client::Chunks;
use crate::server::{until, TestServer, WAIT_MAX};

const NDJSON: &str = "Accept: application/x-ndjson\r\n";

/// A server with the keys `k00` to `k99`, each with its name as the value.
fn hundred() -> TestServer {
    let server = TestServer::start();
    let pairs: serde_json::Map<String, Value> =
        (0..100).map(|i| (format!("k{i:02}"), json!(format!("k{i:02}")))).collect();
    server.post("/key", Value::Object(pairs).to_string()).ok();
    server
}

fn keys(page: &Value) -> Vec<&str> {
    page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap()).collect()
}

fn next(page: &Value) -> &str {
    page["next"].as_str().unwrap_or_else(|| panic!("no cursor in {page}"))
}

fn wait_views(server: &TestServer, count: usize) {
    until("the number of open views", || server.fake.open_views.load(Ordering::SeqCst) == count);
}

fn stream(server: &TestServer, target: &str) -> Chunks {
    let chunks = Chunks::get(server.conn(), target, NDJSON);
    assert_eq!(chunks.head.header("content-type"), Some("application/x-ndjson"));
    chunks
}

/// All items to the end; an error if the answer is cut off.
fn rest(chunks: &mut Chunks) -> std::io::Result<Vec<Value>> {
    let mut text = Vec::new();
    while let Some(chunk) = chunks.next()? {
        text.extend(chunk);
    }
    assert!(text.is_empty() || text.ends_with(b"\n"));
    let lines = text.split(|b| *b == b'\n').filter(|line| !line.is_empty());
    Ok(lines.map(|line| serde_json::from_slice(line).unwrap()).collect())
}

/// All pages show the state of the first, and a cursor can be used repeatedly. A single page leaves no view open.
#[test]
fn pages_of_one_revision() {
    let server = hundred();
    let first = server.get("/v1/kv?limit=40&prefix=k");
    assert_eq!(first.header("vault-revision"), Some("2"));
    assert_eq!(first.header("vault-consistency"), Some("linearizable"));
    let first = first.ok();
    assert_eq!((keys(&first).len(), &first["revision"]), (40, &json!(2)));
    assert_eq!(first["items"][3], json!({"key": "k03", "value": "k03", "revision": 2}));
    server.put("/v1/kv/k55", "changed").ok();
    server.delete("/v1/kv/k56").ok();
    server.put("/v1/kv/k575", "new").ok();

    let target = format!("/v1/kv?cursor={}&limit=30", next(&first));
    let second = server.get(&target);
    assert_eq!(second.header("vault-revision"), Some("2"));
    assert_eq!(second.header("vault-consistency"), Some("linearizable"));
    assert_eq!(second.body, server.get(&target).body);
    let second = second.ok();
    assert_eq!((keys(&second)[0], keys(&second)[29]), ("k40", "k69"));
    assert_eq!(second["items"][15], json!({"key": "k55", "value": "k55", "revision": 2}));
    let last = format!("/v1/kv?cursor={}&prefix=k&start=&reverse=false", next(&second));
    let third = server.get(&last).ok();
    assert_eq!((keys(&third).len(), &third["next"]), (30, &Value::Null));
    assert_eq!(server.get(&last).ok(), third, "the last page can be repeated for a moment");
    wait_views(&server, 1);
    server.on_node(|node| node.listings().sweep(Instant::now() + LISTING_IDLE_MAX));
    wait_views(&server, 0);

    let all = server.get("/v1/kv").ok();
    assert_eq!((keys(&all).len(), &all["next"], &all["revision"]), (100, &Value::Null, &json!(5)));
    wait_views(&server, 0);
}

/// Prefix, start and end intersect, in either direction; keys may go without their values.
#[test]
fn ranges() {
    let server = hundred();
    for (query, want) in [
        ("prefix=k1&end=k13", vec!["k10", "k11", "k12"]),
        ("start=k97", vec!["k97", "k98", "k99"]),
        ("start=k97&end=k99&reverse=true", vec!["k98", "k97"]),
        ("prefix=k4&reverse=true&limit=2", vec!["k49", "k48"]),
        ("prefix=x", vec![]),
        ("start=k5&end=k4", vec![]),
        ("prefix=%6B00", vec!["k00"]),
    ] {
        let page = server.get(&format!("/v1/kv?{query}")).ok();
        assert_eq!(keys(&page), want, "{query}");
    }
    let page = server.get("/v1/kv?prefix=k00&keys_only=true");
    assert_eq!(page.text(), "{\"items\":[{\"key\":\"k00\",\"revision\":2}],\"next\":null,\"revision\":2}\n");
    let backwards = server.get("/v1/kv?reverse=true&limit=60&keys_only=true").ok();
    let rest = server.get(&format!("/v1/kv?cursor={}", next(&backwards))).ok();
    assert_eq!((keys(&rest)[0], keys(&rest)[39], keys(&rest).len()), ("k39", "k00", 40));
    assert!(rest["items"][0].get("value").is_none());
}

/// Bytes that are not UTF-8 are in base64, and a cursor after such a key works.
#[test]
fn bytes_in_json() {
    let server = TestServer::start();
    server.put("/v1/kv/a%FF", [0xff, 0xfe]).ok();
    server.put("/v1/kv/b", "").ok();
    let page = server.get("/v1/kv?limit=1").ok();
    assert_eq!(page["items"], json!([{"key_base64": "Yf8=", "value_base64": "//4=", "revision": 2}]));
    let page = server.get(&format!("/v1/kv?cursor={}", next(&page))).ok();
    assert_eq!(page["items"], json!([{"key": "b", "value": "", "revision": 3}]));
}

/// A page ends at 4 MiB, but has at least one item.
#[test]
fn pages_end_at_their_bytes() {
    let server = TestServer::with(|options, _| options.port.limits.value_bytes_max = 5 << 20);
    for key in ["a", "b", "c", "d", "e"] {
        server.put(&format!("/v1/kv/{key}"), vec![b'v'; if key == "e" { 5 << 20 } else { 1_200_000 }]).ok();
    }
    let mut pages = Vec::new();
    let mut page = server.get("/v1/kv").ok();
    while let Some(cursor) = page["next"].as_str().map(str::to_owned) {
        pages.push(keys(&page).join(""));
        page = server.get(&format!("/v1/kv?cursor={cursor}")).ok();
    }
    pages.push(keys(&page).join(""));
    assert_eq!(pages, ["abc", "d", "e"]);
    let names = server.get("/v1/kv?keys_only=true").ok();
    assert_eq!(keys(&names).len(), 5);
}

/// Malformed parameters, and those that contradict the cursor, are refused by name.
#[test]
fn parameters_are_checked() {
    let server = hundred();
    let first = server.get("/v1/kv?limit=10&prefix=k&consistency=stale").ok();
    let cursor = next(&first).to_owned();
    for (query, named) in [
        ("limit=0".to_owned(), "limit"),
        ("limit=10001".into(), "limit"),
        ("limit=ten".into(), "limit"),
        ("limit=".into(), "limit"),
        ("limit=-1".into(), "limit"),
        ("limit=+1".into(), "limit"),
        ("reverse=1".into(), "reverse"),
        ("reverse".into(), "reverse"),
        ("keys_only=1".into(), "keys_only"),
        ("prefix=%f".into(), "prefix"),
        ("end=%zz".into(), "end"),
        ("prefix=&prefix=a".into(), "more than once"),
        ("consistency=strong".into(), "consistency"),
        ("cursor=x".into(), "cursor"),
        (format!("cursor={}", &cursor[..cursor.len() - 1]), "cursor"),
        (format!("cursor={cursor}&prefix=j"), "prefix"),
        (format!("cursor={cursor}&start=a"), "start"),
        (format!("cursor={cursor}&end=c"), "end"),
        (format!("cursor={cursor}&reverse=true"), "reverse"),
        (format!("cursor={cursor}&prefix=k&keys_only=true"), "keys_only"),
        (format!("cursor={cursor}&limit=0"), "limit"),
        (format!("cursor={cursor}&consistency=linearizable"), "consistency"),
        (format!("cursor={cursor}&min_revision=3"), "min_revision"),
    ] {
        for method in ["GET", "HEAD"] {
            let answer = server.call(method, &format!("/v1/kv?{query}"), "", None);
            assert_eq!(answer.status, 400, "{method} {query}");
            if method == "GET" {
                let problem = answer.problem(400, "invalid_parameter");
                assert!(problem["detail"].as_str().unwrap().contains(named), "{query}: {problem}");
                assert_eq!(problem.get("limit").is_some(), named == "limit", "{problem}");
            }
        }
    }
    let ok = format!("/v1/kv?cursor={cursor}&prefix=k&consistency=stale&max_staleness=1s&min_revision=2");
    assert_eq!(server.get(&ok).header("vault-consistency"), Some("stale"));
    server.call("GET", &format!("/v1/kv?cursor={cursor}"), NDJSON, None).problem(400, "invalid_parameter");
    let refused = server.put("/v1/kv", "x");
    refused.problem(405, "method_not_allowed");
    assert_eq!(refused.header("allow"), Some("GET, HEAD, DELETE"));
}

/// Each page is asked of two nodes, of which only the first has a view.
#[test]
fn another_node_continues_a_cursor_at_its_revision() {
    for query in [
        "kv?prefix=k1&start=k12&end=k19",
        "kv?reverse=true&keys_only=true",
        "kv?separator=1",
        "search?text=K1&ignore_case=true",
    ] {
        let (first, other) = (hundred(), hundred());
        let mut page = first.get(&format!("/v1/{query}&limit=3")).ok();
        assert!(page["next"].is_string(), "{query}");
        other.put("/v1/kv/k17", "changed").ok();
        other.delete("/v1/kv/k18").ok();
        while let Some(cursor) = page["next"].as_str() {
            let target = format!("/v1/kv?limit=3&cursor={cursor}");
            let continued = other.get(&target);
            assert_eq!(continued.header("vault-consistency"), Some("linearizable"));
            page = continued.ok();
            assert_eq!(page, first.get(&target).ok(), "{query}");
        }
        wait_views(&other, 0);
    }
}

#[test]
fn a_cursor_needs_its_view_only_after_a_compaction() {
    let server = hundred();
    let cursor = || format!("/v1/kv?limit=1&cursor={}", next(&server.get("/v1/kv?limit=1").ok()));
    let evicted = cursor();
    let kept: Vec<String> = (0..PAGED_LISTINGS_MAX).map(|_| cursor()).collect();
    wait_views(&server, PAGED_LISTINGS_MAX);
    server.get(&evicted).ok();
    let (wanted, _) = *server.fake.reads.lock().unwrap().last().unwrap();
    assert_eq!(wanted.min_revision, Some(2), "a node that is behind must wait");

    server.put("/v1/kv/later", "").ok();
    server.post("/v1/compact", r#"{"revision":3}"#).ok();
    server.get(&evicted).problem(410, "cursor_expired");
    server.get(&kept[0]).ok();
    server.on_node(|node| node.listings().sweep(Instant::now() + LISTING_IDLE_MAX));
    wait_views(&server, 0);
    let problem = server.get(&kept[0]).problem(410, "cursor_expired");
    assert!(problem["detail"].as_str().unwrap().contains("start the listing again"), "{problem}");
}

#[test]
fn the_longest_parameters_can_be_repeated_beside_their_cursor() {
    let servers = [TestServer::start(), TestServer::start()];
    for (server, last) in servers.iter().flat_map(|server| [(server, 1), (server, 2)]) {
        server.put(&format!("/v1/kv/{}{last}", "k".repeat(4095)), [0xff; 19_000]).ok();
    }
    for (text_bytes, status_elsewhere) in [(12 << 10, 200), (19_000, 410)] {
        let search = format!("/v1/search?limit=1&text={}", "%FF".repeat(text_bytes));
        let second = format!("{search}&cursor={}", next(&servers[0].get(&search).ok()));
        assert_eq!(servers.each_ref().map(|server| server.get(&second).status), [200, status_elsewhere]);
    }
}

/// `HEAD` has the headers of `GET` except for the length, and opens no view.
#[test]
fn head_of_a_listing() {
    let server = hundred();
    let mut conn = server.conn();
    for (target, accept) in [("/v1/kv?limit=5", ""), ("/v1/kv?prefix=none", ""), ("/v1/kv", NDJSON)] {
        conn.send("HEAD", target, accept, None);
        let head = conn.read(true);
        head.check_common_headers();
        assert_eq!((head.status, head.header("content-length")), (200, None), "{target}");
        assert_eq!(head.header("vault-revision"), Some("2"));
        assert_eq!(head.header("vault-consistency"), Some("linearizable"));
        let media = if accept.is_empty() { "application/json" } else { "application/x-ndjson" };
        assert_eq!(head.header("content-type"), Some(media));
    }
    assert_eq!(conn.call("GET", "/v1/kv/k00", "", None).body, b"k00");
    wait_views(&server, 0);
}

/// A listing has the parameters and errors of a read.
#[test]
fn listings_are_reads() {
    let server = hundred();
    let begun = std::time::Instant::now();
    server.get("/v1/kv?consistency=lease&timeout=60s").ok();
    let (freshness, left) = *server.fake.reads.lock().unwrap().last().unwrap();
    assert_eq!(freshness.consistency, Consistency::Lease);
    assert!(left + begun.elapsed() > Duration::from_secs(50), "{left:?}");
    for (error, status, code) in [
        (ReadError::NoLeader, 503, "no_leader"),
        (ReadError::Overloaded, 429, "overloaded"),
        (ReadError::Store { reason: "bad block".into() }, 500, "internal"),
    ] {
        for head in ["", NDJSON] {
            server.fake.set(|behavior| behavior.read_errors.push_back(error.clone()));
            let answer = server.call("GET", "/v1/kv", head, None);
            let problem = answer.problem(status, code);
            assert!(problem.get("applied").is_none(), "{problem}");
            assert_eq!(answer.header("vault-consistency"), Some("linearizable"));
        }
    }
    server.fake.set(|behavior| behavior.reads_hang = true);
    server.get("/v1/kv?timeout=50ms").problem(503, "no_leader");
}

/// A stream has one object per line, and its connection can be reused.
#[test]
fn streams() {
    let server = hundred();
    let mut chunks = stream(&server, "/v1/kv?prefix=k&reverse=true");
    assert_eq!(chunks.head.header("vault-revision"), Some("2"));
    assert_eq!(chunks.head.header("vault-consistency"), Some("linearizable"));
    let items = rest(&mut chunks).unwrap();
    assert_eq!(items.len(), 100);
    assert_eq!(items[0], json!({"key": "k99", "value": "k99", "revision": 2}));
    assert_eq!(chunks.into_conn().call("GET", "/v1/kv/k00", "", None).body, b"k00");
    assert_eq!(rest(&mut stream(&server, "/v1/kv?limit=7")).unwrap().len(), 7);
    assert_eq!(rest(&mut stream(&server, "/v1/kv?prefix=none")).unwrap().len(), 0);
    let page = server.call("GET", "/v1/kv?limit=1", "Accept: text/html, */*;q=0.1\r\n", None).ok();
    assert_eq!(keys(&page), ["k00"]);
    let mixed = "Accept: text/html\r\nAccept: application/json, Application/X-NDJSON;q=0.9\r\n";
    let mut conn = server.conn();
    conn.send("GET", "/v1/kv?limit=1", mixed, None);
    assert_eq!(conn.read(true).header("content-type"), Some("application/x-ndjson"));
    wait_views(&server, 1);
    let rest = page["next"].as_str().unwrap();
    assert_eq!(keys(&server.get(&format!("/v1/kv?cursor={rest}")).ok()).len(), 99);
    let mut old = server.conn();
    old.write_all(format!("GET /v1/kv HTTP/1.0\r\n{NDJSON}\r\n").as_bytes()).unwrap();
    old.read(false).problem(400, "malformed_request");
}

/// More than the buffers of both ends hold: a stream that nobody reads blocks, and ends after the timeout.
fn large(stall_timeout: Duration) -> TestServer {
    let server = TestServer::with(|options, _| options.port.stall_timeout = stall_timeout);
    let mut conn = server.conn();
    for i in 0..64 {
        let value = vec![b'v'; 1 << 20];
        assert_eq!(conn.call("PUT", &format!("/v1/kv/{i:02}"), "", Some(&value)).status, 200);
    }
    server
}

/// An error in the middle aborts the connection, so that the client does not mistake a part for the whole.
#[test]
fn broken_streams_are_cut_off() {
    let server = large(WAIT_MAX);
    let mut chunks = stream(&server, "/v1/kv");
    assert!(chunks.next().unwrap().is_some());
    server.fake.set(|behavior| behavior.store_fails = true);
    assert!(rest(&mut chunks).is_err());
    server.fake.set(|behavior| behavior.store_fails = false);
    wait_views(&server, 0);

    // The client reads nothing until the listing has expired.
    let mut chunks = stream(&server, "/v1/kv");
    wait_views(&server, 1);
    server.on_node(|node| node.listings().sweep(Instant::now() + LISTING_IDLE_MAX));
    wait_views(&server, 0);
    assert!(rest(&mut chunks).is_err());

    // The client disconnects.
    let mut chunks = stream(&server, "/v1/kv");
    assert!(chunks.next().unwrap().is_some());
    wait_views(&server, 1);
    drop(chunks);
    wait_views(&server, 0);
    let whole = rest(&mut stream(&server, "/v1/kv")).unwrap();
    assert_eq!(whole.len(), 64);
}

/// A client that stops reading is disconnected.
#[test]
fn unread_streams_end() {
    let server = large(Duration::from_millis(300));
    let _unread = stream(&server, "/v1/kv");
    wait_views(&server, 0);
}

/// Streams are limited; one that ends makes room for another. Backups find room nevertheless.
#[test]
fn streams_are_bounded() {
    // The first stream must not time out while a debug build opens the others.
    let server = large(WAIT_MAX * 6);
    let mut streams: Vec<_> = (0..STREAMED_LISTINGS_MAX).map(|_| stream(&server, "/v1/kv")).collect();
    let problem = server.call("GET", "/v1/kv", NDJSON, None).problem(429, "overloaded");
    assert_eq!(problem["limit"], 64);
    Chunks::get(server.conn(), "/v1/snapshot", "");
    server.get("/v1/kv?limit=1").ok();
    streams.pop();
    wait_views(&server, STREAMED_LISTINGS_MAX);
    drop(stream(&server, "/v1/kv"));
    drop(streams);
    wait_views(&server, 1);
}
