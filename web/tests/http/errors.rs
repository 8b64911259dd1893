//! Every error: its status, its code, and whether a write was applied.

use std::io::Write;
use std::time::{Duration, Instant};

use vaultdb_actors::ProposeError;
use vaultdb_kit::fake_node::Reaction;
use vaultdb_kv::{AdminError, Key, ReadError, Shortage};

use crate::server::{TestServer, UNREACHED};

#[test]
fn write_errors() {
    let server = TestServer::start();
    let rows = [
        (ProposeError::Overloaded, 429, "overloaded", "no"),
        (ProposeError::Stopping, 503, "starting", "no"),
        (out_of_space(), 507, "out_of_space", "no"),
        (ProposeError::Unknown { reason: "a reason".into() }, 504, "outcome_unknown", "unknown"),
    ];
    for (error, status, code, applied) in rows {
        for (method, target, body) in [
            ("POST", "/key", Some(br#"{"a":"1"}"#.as_slice())),
            ("PUT", "/v1/kv/a", Some(b"1")),
            ("DELETE", "/key/a", None),
            ("DELETE", "/v1/kv/a", None),
        ] {
            server.fake.react(None, Reaction::Refuse(error.clone()));
            let problem = server.call(method, target, "", body).problem(status, code);
            assert_eq!(problem["applied"], applied, "{problem}");
            assert_eq!(problem["leader"], "node0", "{problem}");
        }
    }
}

fn out_of_space() -> ProposeError {
    let node = "node3".into();
    ProposeError::OutOfSpace(Shortage { node, free_bytes: 4_096, needed_bytes: 8_192 })
}

/// The error names the node, its free space, and the space that is needed.
#[test]
fn out_of_space_names_the_figures() {
    let server = TestServer::start();
    server.fake.react(None, Reaction::Refuse(out_of_space()));
    let problem = server.call("PUT", "/v1/kv/a", "", Some(b"1")).problem(507, "out_of_space");
    assert_eq!((&problem["applied"], &problem["limit"]), (&"no".into(), &8_192.into()), "{problem}");
    let detail = problem["detail"].as_str().unwrap();
    for named in ["node3", "4096 bytes are free", "8192 are needed"] {
        assert!(detail.contains(named), "{problem}");
    }
}

#[test]
fn read_errors() {
    let server = TestServer::start();
    let rows = [
        (ReadError::NoLeader, 503, "no_leader"),
        (ReadError::Behind { revision: 41 }, 503, "behind"),
        (ReadError::TooStale { allowed: Duration::from_secs(1), staleness: None }, 503, "too_stale"),
        (ReadError::Overloaded, 429, "overloaded"),
        (ReadError::Unavailable, 503, "starting"),
        (ReadError::Store { reason: "rot".into() }, 500, "internal"),
    ];
    for (error, status, code) in rows {
        for target in ["/key/a?consistency=lease", "/v1/kv/a?consistency=lease"] {
            server.fake.set(|behavior| behavior.read_errors.push_back(error.clone()));
            let answer = server.get(target);
            let problem = answer.problem(status, code);
            assert!(problem.get("applied").is_none(), "{problem}");
            assert_eq!(answer.header("vault-consistency"), Some("lease"));
            if code == "behind" {
                assert_eq!(problem["revision"], 41);
                assert_eq!(answer.header("vault-revision"), Some("41"));
            }
        }
    }
}

#[test]
fn admin_errors() {
    let server = TestServer::start();
    let rows = [
        (AdminError::NoLeader, 503, "no_leader", "no"),
        (AdminError::Unavailable, 503, "starting", "no"),
        (AdminError::Conflict { reason: "taken".into() }, 409, "conflict", "no"),
        (AdminError::WouldLoseQuorum { reason: "two".into() }, 409, "would_lose_quorum", "no"),
        (AdminError::NoSuchMember { name: "x".into() }, 404, "no_such_member", "no"),
        (AdminError::Unknown { reason: "lost".into() }, 504, "outcome_unknown", "unknown"),
    ];
    for (error, status, code, applied) in rows {
        for (target, body) in [("/join", r#"{"id":"n","addr":"h:1"}"#), ("/v1/leader", r#"{"name":"n"}"#)] {
            server.fake.set(|behavior| behavior.admin_errors.push_back(error.clone()));
            assert_eq!(server.post(target, body).problem(status, code)["applied"], applied);
        }
    }
}

/// Without a leader the answer names none, and says when to retry.
#[test]
fn no_leader() {
    let server = TestServer::start();
    server.fake.lead(None);
    let answer = server.put("/v1/kv/a?timeout=50ms", "1");
    let problem = answer.problem(503, "no_leader");
    assert_eq!((&problem["applied"], problem.get("leader")), (&"no".into(), None));
    assert_eq!(answer.header("vault-leader"), None);
    assert_eq!(answer.header("vault-term"), Some("2"));
    assert_eq!(answer.header("retry-after"), Some("1"));
    server.fake.lead(Some(2));
    assert_eq!(server.get("/livez").header("vault-leader"), Some("node2"));
}

#[test]
fn no_such_route() {
    let server = TestServer::start();
    for target in [
        "/nothing",
        "/v1/nothing",
        "/v1",
        "/status/",
        "/join/x",
        "//key",
        "/key%2Fa",
        "/v1/kv%2Fa",
        "/V1/kv/a",
        "/livez/",
        "/%",
        "/a%00",
    ] {
        for method in ["GET", "POST", "DELETE", "PATCH", "OPTIONS"] {
            server.call(method, target, "", None).problem(404, "no_such_route");
        }
    }
    server.call("OPTIONS", "*", "", None).problem(404, "no_such_route");
}

#[test]
fn method_not_allowed() {
    let server = TestServer::start();
    for (target, allow) in [
        ("/key", "POST"),
        ("/key/a", "GET, HEAD, DELETE"),
        ("/v1/kv/a", "GET, HEAD, PUT, DELETE"),
        ("/status", "GET, HEAD"),
        ("/join", "POST"),
        ("/v1/members", "GET, HEAD"),
        ("/v1/leader", "POST"),
        ("/livez", "GET, HEAD"),
        ("/readyz", "GET, HEAD"),
        ("/metrics", "GET, HEAD"),
        ("/v1/writes/3-17", "GET, HEAD"),
        ("/", "GET, HEAD"),
    ] {
        for method in ["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "BREW"] {
            let is_health_check = method == "OPTIONS" && matches!(target, "/" | "/livez" | "/readyz");
            if is_health_check || allow.split(", ").any(|allowed| allowed == method) {
                continue;
            }
            let answer = server.call(method, target, "", None);
            answer.problem(405, "method_not_allowed");
            assert_eq!(answer.header("allow"), Some(allow), "{method} {target}");
        }
    }
}

/// Invalid JSON changes nothing, and the error says what is wrong and where.
#[test]
fn invalid_json() {
    let server = TestServer::start();
    let deep = format!("{{\"a\":{}", "[".repeat(100_000));
    for (body, named) in [
        ("", "line 1"),
        ("{}", "no pairs"),
        (r#"["a"]"#, "an object of strings"),
        ("null", "an object of strings"),
        (r#"{"good":"1","bad":2}"#, "\"bad\" is a number"),
        (r#"{"a":-1.5}"#, "\"a\" is a number"),
        (r#"{"a":null}"#, "\"a\" is null"),
        (r#"{"a":true}"#, "\"a\" is a boolean"),
        (r#"{"a":[1,{}]}"#, "\"a\" is an array"),
        (r#"{"a":{"b":"c"}}"#, "\"a\" is an object"),
        (r#"{"a":"b""#, "EOF"),
        (r#"{"a":1,"#, "EOF"),
        (r#"{"a":"1"} x"#, "trailing"),
        (r#"{"a":"1",}"#, "line 1"),
        (r#"{"a":"\ud800"}"#, "line 1"),
        ("{'a':'b'}", "line 1 column 2"),
        (&deep, "line 1"),
    ] {
        let problem = server.post("/key", body).problem(400, "invalid_json");
        assert_eq!(problem["applied"], "no");
        assert!(problem["detail"].as_str().unwrap().contains(named), "{body}: {problem}");
    }
    server.post("/key", b"{\"a\":\"\xff\"}").problem(400, "invalid_json");
    server.post("/key", r#"{"":"1"}"#).problem(400, "invalid_key");
    assert_eq!(server.fake.keys(), 0);
}

/// Parameters and headers that cannot be honoured are refused, and nothing is written.
#[test]
fn unsupported_parameters_and_headers() {
    let server = TestServer::start();
    for (query, named) in [
        ("consistency=fresh", "consistency"),
        ("consistency", "consistency"),
        ("consistency=linearizable&max_staleness=1s", "consistency=stale"),
        ("consistency=lease&max_staleness=1s", "consistency=stale"),
        ("max_staleness=1", "max_staleness"),
        ("max_staleness=0ms", "max_staleness"),
        ("max_staleness=1s&max_staleness=1s", "more than once"),
        ("min_revision=-1", "min_revision"),
        ("min_revision=+1", "min_revision"),
        ("min_revision=", "min_revision"),
        ("min_revision=18446744073709551616", "min_revision"),
        ("timeout=5", "timeout"),
        ("timeout=0ms", "timeout"),
        ("timeout=999us", "timeout"),
        ("timeout=61s", "timeout"),
        ("timeout=1s&timeout=1s", "more than once"),
        ("timeout=%zz", "percent"),
        ("redirect", "redirect"),
    ] {
        for path in ["/key/a", "/v1/kv/a"] {
            let problem = server.get(&format!("{path}?{query}")).problem(400, "invalid_parameter");
            assert!(problem["detail"].as_str().unwrap().contains(named), "{query}: {problem}");
        }
    }
    for query in ["ack=all", "ack=leader&ack=leader", "redirect=maybe", "timeout=x"] {
        for answer in [
            server.put(&format!("/v1/kv/a?{query}"), "1"),
            server.post(&format!("/key?{query}"), r#"{"a":"1"}"#),
            server.delete(&format!("/key/a?{query}")),
        ] {
            assert_eq!(answer.problem(400, "invalid_parameter")["applied"], "no");
        }
    }
    for header in ["If-Match: \"1\"", "If-None-Match: *", "Idempotency-Key: k"] {
        let head = format!("{header}\r\n");
        let name = header.split(':').next().unwrap().to_lowercase();
        for target in ["/join", "/v1/leader"] {
            let problem = server.call("POST", target, &head, Some(b"{}")).problem(400, "invalid_parameter");
            assert!(problem["detail"].as_str().unwrap().contains(&name), "{problem}");
        }
    }
    assert_eq!(server.fake.keys(), 0);
}

/// A request ends by its timeout even if the node never answers. The outcome of a write is then unknown.
#[test]
fn requests_end_at_their_timeout() {
    let server = TestServer::with(|options, _| options.port.request_timeout = UNREACHED);
    server.fake.hold_batches();
    server.fake.hold_reads();
    let begun = Instant::now();
    let problem = server.put("/v1/kv/a?timeout=100ms", "1").problem(504, "outcome_unknown");
    assert_eq!(problem["applied"], "unknown");
    server.get("/v1/kv/a?timeout=100ms").problem(503, "no_leader");
    let transfer = server.post("/v1/leader?timeout=100ms", "{}");
    assert_eq!(transfer.problem(504, "outcome_unknown")["applied"], "unknown");
    server.get("/readyz?timeout=100ms").problem(503, "no_leader");
    server.fake.set(|behavior| (behavior.needs_disk, behavior.store_hangs) = (true, true));
    server.get("/v1/kv/a?timeout=100ms&consistency=stale").problem(429, "overloaded");
    server.fake.set(|behavior| behavior.store_hangs = false);
    assert!(begun.elapsed() >= Duration::from_millis(500));
}

#[test]
fn slow_bodies_end_at_the_timeout() {
    let server = TestServer::start();
    let mut conn = server.conn();
    conn.send("PUT", "/v1/kv/a?timeout=100ms", "Content-Length: 10\r\n", None);
    conn.write_all(b"12345").unwrap();
    assert_eq!(conn.read(false).problem(408, "request_timeout")["applied"], "no");
    assert_eq!(server.fake.value(b"a"), None);
}

/// A panic is answered with an error, and harms no other request.
#[test]
fn panics_are_answered() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 1);
    server.fake.set(|behavior| behavior.panics_at = Some(Key::new("panic").unwrap()));
    let mut conn = server.conn();
    for _ in 0..3 {
        let problem = conn.call("GET", "/v1/kv/panic?consistency=stale", "", None).problem(500, "internal");
        assert!(problem.get("applied").is_none());
        server.fake.set(|behavior| behavior.leadership_panics = true);
        let problem = conn.call("DELETE", "/v1/kv/a?redirect=true", "", None).problem(500, "internal");
        assert_eq!(problem["applied"], "unknown");
    }
    conn.call("PUT", "/v1/kv/a", "", Some(b"1")).ok();
}

/// Random requests: every error is a problem document, and that of a write has `applied`.
#[test]
fn errors_are_always_problems() {
    let server = TestServer::start();
    let methods = ["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"];
    let paths = ["/key", "/key/", "/v1/kv/", "/status", "/join", "/v1/leader", "/v1/members", "/livez", "/x"];
    let tails =
        ["", "a", "%", "%FF", "%00", "/", "..", "%2", "a%2Fb", "\u{e9}", "?timeout=1h", "?timeout=1s"];
    let queries = ["", "?consistency=no", "?ack=leader", "?x=%zz", "?redirect=true", "?&&=&a"];
    let bodies = ["", "{}", "{\"a\":\"b\"}", "{\"a\":1}", "[", "\0\u{7f}", "{\"id\":\"n\",\"addr\":\"h:1\"}"];
    let mut seed = 42_u64;
    let mut draw = |from: &[&'static str]| {
        // Knuth's MMIX generator: the same requests in every run.
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        from[(seed >> 33) as usize % from.len()]
    };
    let mut failed = 0;
    for _ in 0..1_500 {
        let (method, path) = (draw(&methods), draw(&paths));
        let target = format!("{path}{}{}", draw(&tails), draw(&queries));
        let body = draw(&bodies);
        let answer = server.conn().call(method, &target, "", Some(body.as_bytes()));
        if target.contains('\u{e9}') {
            // No valid HTTP: see `unreadable`.
            assert_eq!(
                (answer.status, answer.header("content-type")),
                (400, Some("application/problem+json"))
            );
            continue;
        }
        answer.check_common_headers();
        if answer.status < 400 {
            continue;
        }
        failed += 1;
        let json = answer.json();
        let problem = answer.problem(answer.status, json["code"].as_str().unwrap());
        let is_write = !matches!(answer.status, 404 | 405) && !matches!(method, "GET" | "OPTIONS");
        assert_eq!(problem.get("applied").is_some(), is_write, "{method} {target}: {problem}");
    }
    assert!(failed > 500, "only {failed} failed");
}
