//! No request is served that a web page of another site could have sent.

use std::io::Write;

use crate::client::Answer;
use crate::server::TestServer;

const PAIR: &[u8] = br#"{"k":"v"}"#;

fn server() -> TestServer {
    TestServer::with(|options, _| {
        options.edge.allowed_hosts = vec!["node1.example.org:11000".into(), "DB.example.org".into()];
    })
}

/// Sends a request as it is.
fn send(server: &TestServer, request: &str) -> Answer {
    let mut conn = server.conn();
    conn.write_all(request.as_bytes()).unwrap();
    conn.read(false)
}

#[test]
fn own_names_are_accepted() {
    let server = server();
    for host in [
        "localhost",
        "localhost:11000",
        "LocalHost.:1",
        "127.0.0.1:11001",
        "10.1.2.3",
        "[::1]",
        "[2001:DB8::1]:11000",
        "NODE1.example.org",
        "db.example.org.",
        "db.localhost",
    ] {
        let answer = send(&server, &format!("GET /status HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        assert_eq!(answer.status, 200, "{host}: {answer:?}");
    }
    // An absolute target replaces the header, and HTTP/1.0 needs none.
    for request in [
        "GET http://localhost:11000/status HTTP/1.1\r\nHost: evil.example",
        "GET http://node1.example.org/status HTTP/1.0",
        "GET /status HTTP/1.0",
        "GET /status HTTP/1.0\r\nHost:",
    ] {
        assert_eq!(send(&server, &format!("{request}\r\n\r\n")).status, 200, "{request}");
    }
}

#[test]
fn all_other_names_are_refused() {
    let server = server();
    for (host, name) in [
        ("evil.example:11000", "evil.example"),
        ("ai.:11000", "ai."),
        ("kv", "kv"),
        ("printer.local", "printer.local"),
        ("wifi.internal:11000", "wifi.internal"),
        ("notlocalhost", "notlocalhost"),
        ("internal.example.com", "internal.example.com"),
        ("evil.notlocal", "evil.notlocal"),
        ("evil.arpa", "evil.arpa"),
        ("kv:80.evil.com", "kv:80.evil.com"),
        ("node1.evil.example", "node1.evil.example"),
        ("127.0.0.1.evil.example", "127.0.0.1.evil.example"),
        ("[::1].evil.example", ""),
    ] {
        let answer = send(&server, &format!("GET /status HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        answer.check_common_headers();
        let problem = answer.problem(421, "wrong_host");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(name) && detail.contains("--allowed-host"), "{problem}");
        let request = format!("DELETE /v1/kv/k HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(send(&server, &request).problem(421, "wrong_host")["applied"], "no");
    }
    let absolute = "GET http://evil.example/status HTTP/1.1\r\nHost: localhost\r\n\r\n";
    send(&server, absolute).problem(421, "wrong_host");
    assert_eq!(server.fake.batches_sent(), 0);
}

#[test]
fn probes_accept_any_name() {
    let server = server();
    let status = |path| send(&server, &format!("GET {path} HTTP/1.1\r\nHost: lb.example.com\r\n\r\n")).status;
    assert_eq!(["/livez", "/readyz", "/metrics", "/v1/observation"].map(status), [200, 200, 421, 421]);
}

#[test]
fn a_secure_node_accepts_any_name_but_no_foreign_origin() {
    let server = TestServer::secure(|_, _| ());
    let target = "https://lb.example.com/status";
    server.get(target).ok();
    // Refused before its token is read, so without the headers that tell of the cluster.
    assert_eq!(server.conn().call("GET", target, "Origin: https://evil.example\r\n", None).status, 403);
}

/// The headers by which browsers describe who sends a request. The tests' client addresses `localhost`.
#[test]
fn web_pages_of_other_origins() {
    let server = server();
    for (head, is_allowed) in [
        // As `curl -d` sends it.
        ("Content-Type: application/x-www-form-urlencoded\r\n", true),
        ("Origin: http://localhost\r\n", true),
        ("Origin: https://localhost\r\nSec-Fetch-Site: same-origin\r\n", true),
        ("Sec-Fetch-Site: none\r\nSec-Fetch-Dest: document\r\n", true),
        ("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document\r\n", true),
        // Through a development proxy.
        ("Origin: http://127.0.0.1\r\nSec-Fetch-Site: same-origin\r\n", true),
        ("Origin: https://[::1]:5173\r\nSec-Fetch-Site: same-origin\r\n", true),
        ("Origin: http://app.localhost:3000\r\nSec-Fetch-Site: same-origin\r\n", true),
        // Browsers send no Sec-Fetch-Site to an address such as 0.0.0.0.
        ("Origin: http://localhost:3000\r\n", false),
        // A form of such a page that is sent to the node directly.
        ("Origin: http://localhost:3000\r\nSec-Fetch-Site: same-site\r\nSec-Fetch-Dest: document\r\n", false),
        ("Origin: http://localhost:3000.evil.example\r\n", false),
        ("Origin: http://0.0.0.0:3000\r\n", false),
        ("Origin: http://10.0.0.1\r\n", false),
        ("Origin: http://app.internal\r\n", false),
        ("Origin: http://localhost.evil.example\r\n", false),
        ("Origin: null\r\n", false),
        ("Origin: localhost\r\n", false),
        ("Origin: http://localhost\r\nOrigin: http://evil.example\r\n", false),
        ("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: image\r\n", false),
        ("Sec-Fetch-Site: same-site\r\n", false),
    ] {
        let written = server.call("POST", "/key", head, Some(PAIR));
        let read = server.call("GET", "/v1/kv/k", head, None);
        if is_allowed {
            written.ok();
            assert_eq!((read.status, &read.body[..]), (200, &b"v"[..]), "{head}");
            server.delete("/v1/kv/k").ok();
        } else {
            assert_eq!(written.problem(403, "forbidden")["applied"], "no", "{head}");
            assert!(read.problem(403, "forbidden").get("applied").is_none(), "{head}");
        }
    }
    assert_eq!(server.fake.keys(), 0);
}
