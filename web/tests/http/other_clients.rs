//! What libraries, browsers and balancers send by default. `tests/conformance` runs the real ones.

use serde_json::Value;

use crate::client::Chunks;
use crate::server::TestServer;

#[test]
fn a_declined_upgrade_announces_the_end_of_its_connection() {
    let server = TestServer::start();
    for offer in [
        "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n",
        "Connection: keep-alive\r\nConnection: Upgrade\r\nUpgrade: TLS/1.2\r\n",
        "Connection: upgrade\r\n",
    ] {
        let mut conn = server.conn();
        let answer = conn.call("PUT", "/v1/kv/a", offer, Some(b"1"));
        assert_eq!((answer.status, answer.header("connection")), (200, Some("close")), "{offer}");
        assert!(conn.is_closed());
    }
}

#[test]
fn options_runs_a_probe() {
    let server = TestServer::start();
    let statuses = || ["/", "/readyz", "/livez"].map(|path| server.call("OPTIONS", path, "", None).status);
    assert_eq!(statuses(), [200; 3]);
    server.fake.set(|behavior| behavior.reads_hang = true);
    assert_eq!(statuses(), [503, 503, 200]);
}

#[test]
fn an_etag_can_be_returned_as_a_proxy_has_passed_it_on() {
    let server = TestServer::start();
    for form in ["\"N\"", "W/\"N\"", "\"N-gzip\"", "W/\"N-zstd\""] {
        let tag = form.replace('N', &server.put("/v1/kv/a", "").ok()["revision"].to_string());
        assert_eq!(server.call("GET", "/v1/kv/a", &format!("If-None-Match: {tag}\r\n"), None).status, 304);
        let poll = format!("/v1/kv/a?timeout=200ms&changed_since={}", tag.replace('"', "%22"));
        assert_eq!(server.get(&poll).status, 304);
        let put = || server.call("PUT", "/v1/kv/a", &format!("If-Match: {tag}\r\n"), Some(b"")).status;
        assert_eq!([put(), put()], [200, 412], "{tag}");
    }
}

#[test]
fn an_event_source_gets_only_a_temporary_error_as_an_event() {
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.reads_hang = true);
    let head = "Accept: text/event-stream\r\nLast-Event-ID: 1\r\n";
    let answer = server.call("GET", "/v1/watch?timeout=20ms", head, None);
    assert_eq!(
        (answer.status, answer.header("content-type")),
        (200, Some("text/event-stream; charset=utf-8"))
    );
    let text = answer.text();
    let data = text
        .strip_prefix("id: 1\nretry: 1000\n\nevent: error\ndata: ")
        .unwrap()
        .strip_suffix("\n\n")
        .unwrap();
    assert_eq!(serde_json::from_str::<Value>(data).unwrap()["code"], "no_leader");
    server.call("GET", "/v1/watch?kinds=none", head, None).problem(400, "invalid_parameter");
}

#[test]
fn streams_escape_the_line_breaks_of_unicode() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "Å€\u{85}\u{2028}\u{2029}").ok();
    for target in ["/v1/kv", "/v1/watch?since=1&until=2"] {
        let mut stream = Chunks::get(server.conn(), target, "Accept: application/x-ndjson\r\n");
        let text = String::from_utf8(Vec::from_iter(std::iter::from_fn(|| stream.next().unwrap())).concat())
            .unwrap();
        assert!(text.contains(r#""Å€\u0085\u2028\u2029""#), "{text}");
    }
}

#[test]
fn a_part_of_an_upload_does_not_replace_the_value() {
    let server = TestServer::start();
    server
        .call("PUT", "/v1/kv/a", "Content-Range: bytes 4-4/5\r\n", Some(b"e"))
        .problem(400, "invalid_parameter");
    assert_eq!(server.fake.value(b"a"), None);
}
