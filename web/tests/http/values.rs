//! Reads and writes of values through `/key` and `/v1/kv`.

use std::io::Write;
use std::time::Duration;

use vaultdb_kv::{Consistency, Freshness};

use crate::server::TestServer;

/// curl sends JSON with the content type of a form by default.
#[test]
fn write_read_delete_with_curl() {
    let server = TestServer::start();
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    let set = server.call("POST", "/key", form, Some(br#"{"user1": "batman"}"#));
    assert_eq!(set.ok(), serde_json::json!({"revision": 2}));
    assert_eq!(set.header("vault-revision"), Some("2"));
    assert_eq!(set.header("vault-leader"), Some("node0"));
    assert_eq!(set.header("vault-term"), Some("1"));
    assert_eq!(set.header("vault-consistency"), None);

    let got = server.get("/key/user1");
    assert_eq!(got.text(), "{\"user1\":\"batman\"}\n");
    assert_eq!(got.header("etag"), Some("\"2\""));
    assert_eq!(got.header("vault-consistency"), Some("linearizable"));

    assert_eq!(server.delete("/key/user1").ok(), serde_json::json!({"deleted": true, "revision": 3}));
    assert_eq!(server.delete("/key/user1").ok(), serde_json::json!({"deleted": false, "revision": 4}));
    let gone = server.get("/key/user1");
    let problem = gone.problem(404, "key_not_found");
    assert!(["applied", "leader", "limit"].iter().all(|field| problem.get(field).is_none()), "{problem}");
    assert_eq!(gone.header("vault-revision"), Some("4"));
    assert_eq!(gone.header("vault-consistency"), Some("linearizable"));
}

/// All pairs of a `POST` are one write. If a key appears twice, the last value wins.
#[test]
fn post_sets_all_pairs() {
    let server = TestServer::start();
    assert_eq!(server.post("/key", r#"{"a":"1","b":"2","a":"3"}"#).ok()["revision"], 2);
    assert_eq!(server.fake.value(b"a").unwrap(), b"3");
    assert_eq!(server.fake.value(b"b").unwrap(), b"2");
    assert_eq!(server.post("/key", r#"{"z":""}"#).ok()["revision"], 3);
    assert_eq!(server.get("/key/z").text(), "{\"z\":\"\"}\n");
    server.post("/key", " {\"\\u00e9\\n\":\"\\ud83d\\ude00\\u0000\"} \n").ok();
    assert_eq!(server.fake.value("é\n".as_bytes()).unwrap(), "😀\0".as_bytes());
}

/// Raw values keep every byte.
#[test]
fn raw_values_round_trip() {
    let server = TestServer::start();
    let all: Vec<u8> = (0..=255).collect();
    assert_eq!(server.put("/v1/kv/bin", &all).ok()["revision"], 2);
    server.put("/v1/kv/empty", "").ok();

    let got = server.get("/v1/kv/bin");
    assert_eq!((got.status, got.body.as_slice()), (200, all.as_slice()));
    assert_eq!(got.header("content-type"), Some("application/octet-stream"));
    assert_eq!(got.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(got.header("cross-origin-resource-policy"), Some("same-origin"));
    assert_eq!(got.header("etag"), Some("\"2\""));
    assert_eq!(got.header("vault-revision"), Some("3"));

    let empty = server.get("/v1/kv/empty");
    assert_eq!((empty.status, empty.body.len()), (200, 0));
    server.get("/v1/kv/absent").problem(404, "key_not_found");

    let text = server.get("/key/bin");
    assert!(text.problem(406, "not_text")["detail"].as_str().unwrap().contains("/v1/kv/"));
    assert_eq!(server.delete("/v1/kv/bin").ok(), serde_json::json!({"deleted": true, "revision": 4}));
}

/// A client that has the current revision gets 304 without the value.
#[test]
fn not_modified() {
    let server = TestServer::start();
    server.put("/v1/kv/k", "v").ok();
    server.put("/v1/kv/k", "w").ok();
    let mut conn = server.conn();
    for target in ["/v1/kv/k", "/key/k"] {
        for tags in ["\"3\"", "W/\"3\"", "*", "\"2\", \"3\"", "\"x\",,W/\"3\""] {
            for verb in ["GET", "HEAD"] {
                let answer = conn.call(verb, target, &format!("If-None-Match: {tags}\r\n"), None);
                assert_eq!(
                    (answer.status, answer.body.len()),
                    (304, 0),
                    "{verb} {target} {tags}: {answer:?}"
                );
                assert_eq!(answer.header("etag"), Some("\"3\""));
                assert_eq!(answer.header("vault-consistency"), Some("linearizable"));
                assert_ne!(answer.header("content-length"), Some("0"), "the value is not empty: {answer:?}");
                answer.check_common_headers();
            }
        }
        for tags in ["\"2\"", "\"03\"", "3", "\"3", "nonsense", ""] {
            let answer = conn.call("GET", target, &format!("If-None-Match: {tags}\r\n"), None);
            assert_eq!(answer.status, 200, "{target} {tags}: {answer:?}");
        }
    }
    conn.call("GET", "/v1/kv/absent", "If-None-Match: *\r\n", None).problem(404, "key_not_found");
    let two_lines = "If-None-Match: \"2\"\r\nIf-None-Match: \"3\"\r\n";
    assert_eq!(conn.call("GET", "/v1/kv/k", two_lines, None).status, 304);
}

/// `HEAD` has the headers of `GET`, and the connection can be reused.
#[test]
fn head_is_get_without_body() {
    let server = TestServer::start();
    server.put("/v1/kv/k", "12345").ok();
    let mut conn = server.conn();
    for target in ["/v1/kv/k", "/v1/kv/absent", "/key/k", "/v1/members", "/nowhere"] {
        let head = conn.call("HEAD", target, "", None);
        let get = conn.call("GET", target, "", None);
        assert!(head.body.is_empty());
        let without_date = |headers: &[(String, String)]| {
            let mut headers = headers.to_vec();
            headers.retain(|(name, _)| name != "date");
            headers.sort();
            headers
        };
        assert_eq!(head.status, get.status);
        assert_eq!(without_date(&head.headers), without_date(&get.headers), "{target}");
        assert_eq!(head.header("content-length").unwrap(), get.body.len().to_string());
    }
}

#[test]
fn json_is_escaped() {
    let server = TestServer::start();
    let body = serde_json::json!({"q\"\\\n\u{0}é😀": "v\"\\\u{1f}\u{7f}</script>"});
    server.post("/key", body.to_string()).ok();
    let got = server.get("/key/q%22%5C%0A%00%C3%A9%F0%9F%98%80");
    assert_eq!(got.ok(), body);
}

#[test]
fn chunked_bodies() {
    let server = TestServer::start();
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/c", "Transfer-Encoding: chunked\r\n", None);
    use std::io::Write;
    conn.write_all(b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n").unwrap();
    assert_eq!(conn.read(false).ok()["revision"], 2);
    assert_eq!(conn.call("GET", "/v1/kv/c", "", None).body, b"abcde");
}

/// Consistency and timeout come from the request, or else from the options.
#[test]
fn consistency_and_timeout_reach_the_node() {
    let server = TestServer::with(|options, _| {
        options.read_consistency = Consistency::Lease;
        options.port.request_timeout = Duration::from_secs(7);
    });
    server.put("/v1/kv/k", "v").ok();
    let read = |target: &str, level: &str| {
        assert_eq!(server.get(target).header("vault-consistency"), Some(level), "{target}");
        *server.fake.reads.lock().unwrap().last().unwrap()
    };
    // However slow the machine is, the time that is left and the time that has passed add up to the timeout.
    let begun = std::time::Instant::now();
    let (wanted, left) = read("/v1/kv/k", "lease");
    assert_eq!(wanted, Consistency::Lease.into());
    assert!(left + begun.elapsed() > Duration::from_secs(5) && left <= Duration::from_secs(7), "{left:?}");

    let (wanted, left) = read("/key/k?consistency=linearizable&timeout=60s", "linearizable");
    assert_eq!(wanted, Consistency::Linearizable.into());
    assert!(left + begun.elapsed() > Duration::from_secs(50), "{left:?}");

    let (wanted, _) = read("/v1/kv/k?max_staleness=500ms&min_revision=1", "stale");
    let bounded = Freshness { max_staleness: Some(Duration::from_millis(500)), ..Consistency::Stale.into() };
    assert_eq!(wanted, Freshness { min_revision: Some(1), ..bounded });
    server.get("/v1/kv/k?consistency=lease&max_staleness=1s").problem(400, "invalid_parameter");
}

#[test]
fn concurrent_requests() {
    let server = TestServer::start();
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let server = &server;
            scope.spawn(move || {
                let mut conn = server.conn();
                for round in 0..50 {
                    let (target, value) = (format!("/v1/kv/{thread}-{round}"), format!("{thread}:{round}"));
                    let put = conn.call("PUT", &target, "", Some(value.as_bytes()));
                    assert_eq!(put.status, 200);
                    assert_eq!(conn.call("GET", &target, "", None).text(), value);
                }
            });
        }
    });
    assert_eq!(server.fake.keys(), 16 * 50);
}

#[test]
fn pipelined_requests() {
    let server = TestServer::start();
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/p", "", Some(b"1"));
    conn.send("GET", "/v1/kv/p", "", None);
    conn.send("GET", "/v1/kv/none", "", None);
    assert_eq!(conn.read(false).ok()["revision"], 2);
    assert_eq!(conn.read(false).body, b"1");
    conn.read(false).problem(404, "key_not_found");
}

/// More than the server reads in advance, some answered at once and some later.
#[test]
fn small_pipelined_requests() {
    const ROUNDS: usize = 100;
    let server = TestServer::start();
    server.put("/v1/kv/p", "1").ok();
    let mut conn = server.conn();
    let requests = "GET /v1/kv/p HTTP/1.1\nHost: localhost\n\nGET /none HTTP/1.1\r\nHost: localhost\r\n\r\n";
    conn.write_all(requests.repeat(ROUNDS).as_bytes()).unwrap();
    for _ in 0..ROUNDS {
        assert_eq!(conn.read(false).body, b"1");
        conn.read(false).problem(404, "no_such_route");
    }
}

/// Later bodies are held back while the first one is stored.
#[test]
fn pipelined_bodies() {
    let server = TestServer::start();
    let mut conn = server.conn();
    let values: Vec<Vec<u8>> = [31, 200, 0, 31, 31, 31, 70].iter().map(|kib| vec![b'v'; kib << 10]).collect();
    for (number, value) in values.iter().enumerate() {
        conn.send("PUT", &format!("/v1/kv/{number}"), "", Some(value));
    }
    for (number, value) in values.iter().enumerate() {
        conn.read(false).ok();
        assert!(server.get(&format!("/v1/kv/{number}")).body == *value);
    }
}

/// More than a connection buffers: the rest waits until the first request is answered.
#[test]
fn many_pipelined_requests() {
    const REQUESTS: usize = 40;
    let server = TestServer::start();
    server.put("/v1/kv/p", "1").ok();
    server.fake.hold_reads();
    let mut conn = server.conn();
    let head = format!("Filler: {}\r\n", "x".repeat(10_000));
    for _ in 0..REQUESTS {
        conn.send("GET", "/v1/kv/p?timeout=60s", &head, None);
    }
    server.fake.read_permits.add_permits(REQUESTS);
    for _ in 0..REQUESTS {
        assert_eq!(conn.read(false).body, b"1");
    }
}
