//! The dashboard: the page, a node's report, the view of the cluster, and faults in other members.

use std::time::{Duration, Instant};

use serde_json::{json, Value};
use vaultdb_web::WATCHERS_MAX;

use crate::access::grants;
use crate::client::Chunks;
use crate::peer::{Peer, Request};
use crate::server::{TestServer, UNREACHED, WAIT_MAX};

const STREAM: &str = "Accept: text/event-stream\r\n";

/// A live stream of `/v1/cluster`.
struct Events(Chunks);

impl Events {
    fn open(server: &TestServer) -> Self {
        Self(Chunks::get(server.conn(), "/v1/cluster", STREAM))
    }

    /// The next event's name and data; `None` at the end of the stream.
    fn next(&mut self) -> Option<(String, Value)> {
        let event = String::from_utf8(self.0.next().unwrap()?).unwrap();
        let event = event.strip_prefix("event: ").unwrap().strip_suffix("\n\n").unwrap();
        let (name, data) = event.split_once("\ndata: ").unwrap();
        Some((name.to_owned(), serde_json::from_str(data).unwrap()))
    }
}

/// What a view of the cluster says about one member.
fn node<'a>(view: &'a Value, name: &str) -> &'a Value {
    view["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap()
}

fn report(started_ms: u64, seqs: &[u64]) -> Value {
    let events: Vec<Value> = seqs.iter().map(|seq| json!({"seq": seq, "what": "failed"})).collect();
    json!({"node": "node1", "started_ms": started_ms, "fault_injection": false,
        "status": {"node": {"state": "follower"}}, "resources": {}, "figures": [], "minute_figures": [], "events": events,
        "findings": []})
}

/// The page loads nothing and runs only its own script.
#[test]
fn page() {
    let server = TestServer::with(|options, _| options.node_name = "node0".into());
    let answer = server.get("/");
    assert_eq!(answer.header("content-type"), Some("text/html; charset=utf-8"));
    let policy = answer.header("content-security-policy").unwrap();
    for part in ["default-src 'none'", "script-src 'sha256-", "style-src 'sha256-", "frame-ancestors 'none'"]
    {
        assert!(policy.contains(part), "{policy}");
    }
    assert!(!policy.contains("unsafe"), "{policy}");
    assert!(answer.text().contains("data-node=\"node0\""));
    assert!(answer.text().contains("id=\"insecure\" hidden"));
    let insecure = TestServer::with(|options, _| options.insecure = true);
    assert!(!insecure.get("/").text().contains("id=\"insecure\" hidden"), "a warning");
    let head = server.call("HEAD", "/", "", None);
    assert_eq!((head.status, head.body.len()), (200, 0));
}

#[test]
fn diff_has_lines_on_request_on_all_pages() {
    let server = TestServer::start();
    server.post("/key", r#"{"a":"one\nold","b":"gone"}"#).ok();
    server.put("/v1/kv/a", "one\nnew").ok();
    server.delete("/v1/kv/b").ok();
    let lines = |page: &Value| -> Vec<String> {
        let line = |line: &Value| {
            let parts: Vec<String> = serde_json::from_value(line["parts"].clone()).unwrap();
            format!("{} {}", line["kind"].as_str().unwrap(), parts.concat())
        };
        page["changes"][0]["lines"].as_array().unwrap().iter().map(line).collect()
    };
    let first = server.get("/v1/diff?from=2&limit=1&lines=true").ok();
    assert_eq!(lines(&first), ["same one", "removed old", "added new"]);
    assert_eq!(lines(&server.get(first["next"].as_str().unwrap()).ok()), ["removed gone"]);
    assert_eq!(server.get("/v1/diff?from=2").ok()["changes"][0].get("lines"), None);
    server.get("/v1/diff?from=2&lines=yes").problem(400, "invalid_parameter");
}

#[test]
fn node_report() {
    let server = TestServer::start();
    let start = server.get("/v1/observation").ok()["events"].as_array().unwrap().len();
    server.record_event("a");
    server.record_event("<b>&\"\n");
    let all = server.get("/v1/observation").ok();
    assert_eq!(all["node"], "node0");
    assert_eq!(all["status"]["cluster"]["members"][1]["name"], "node1");
    assert_eq!(all["fault_injection"], true);
    assert!(all["resources"]["resident_bytes"].as_u64() > Some(0), "{all}");
    let last = &all["events"][start + 1];
    assert!(last["time_ms"].is_u64(), "{last}");
    let expected = json!({"seq": start + 2, "time_ms": last["time_ms"], "component": "test", "what": "restarted", "detail": "<b>&\"\n"});
    assert_eq!(last, &expected);
    let later = server.get(&format!("/v1/observation?since={}", start + 1)).ok();
    assert_eq!(later["events"].as_array().unwrap().len(), 1);
    assert_eq!(later["started_ms"], all["started_ms"], "the same run of the process");
    server.get("/v1/observation?since=x").problem(400, "invalid_parameter");
    server.get("/v1/observation?since=1&since=1").problem(400, "invalid_parameter");
    server.post("/v1/observation", "").problem(405, "method_not_allowed");
}

/// The page takes its diagnosis from these fields, so the wording of a reason may change.
#[test]
fn a_report_names_unreachable_peers_in_fields() {
    let server = TestServer::start();
    server.fake.set(|behavior| behavior.peer_unreachable = true);
    let begun = Instant::now();
    loop {
        let report = server.get("/v1/observation").ok();
        if report["events"]
            .as_array()
            .unwrap()
            .iter()
            .any(|event| event["findings"][0]["kind"] == "unreachable")
        {
            break;
        }
        assert!(begun.elapsed() < WAIT_MAX, "{report}");
        std::thread::sleep(Duration::from_millis(50));
    }
    // A report reads the status before the events, so only the next one is sure to have the finding in both.
    let report = server.get("/v1/observation").ok();
    assert_eq!(report["findings"][0]["peers"], json!(["node1"]));
}

/// Traffic is reported once per second, and only that of clients.
#[test]
fn traffic_history() {
    let server = TestServer::start();
    server.put("/v1/kv/a", "1").ok();
    server.get("/v1/kv/a");
    server.get("/status");
    let begun = Instant::now();
    let figure = loop {
        let figures = server.get("/v1/observation").ok()["figures"].clone();
        let busy = figures.as_array().unwrap().iter().find(|figure| figure["requests"] != 0).cloned();
        match busy {
            Some(figure) => break figure,
            None => assert!(begun.elapsed() < WAIT_MAX, "never a figure: {figures}"),
        }
    };
    assert_eq!((&figure["writes"], &figure["errors"]), (&json!(1), &json!(0)), "{figure}");
    assert!(figure["p50_ms"].as_f64() <= figure["p99_ms"].as_f64(), "{figure}");
    let since = figure["time_ms"].as_u64().unwrap();
    let later = server.get(&format!("/v1/observation?figures_since_ms={since}")).ok();
    assert!(later["figures"].as_array().unwrap().iter().all(|f| f["time_ms"].as_u64().unwrap() > since));
}

#[test]
fn only_operators_see_what_may_name_a_key() {
    const KEY: &str = "app/confidential";
    let server = TestServer::secure(|_, _| ());
    let peer = Peer::start(&server);
    let mut revealing = report(7, &[]);
    revealing["events"] = json!([{"seq": 1, "component": "follow", "detail": KEY}]);
    revealing["resources"] = json!({"slow_requests": [{"keys": KEY}]});
    revealing["status"] = json!({"follow": {"problem": KEY}, "backup": {"problem": KEY}, "settings": [KEY],
        "health": {"components": [{"name": "follow", "reason": KEY}, {"name": "disk", "reason": "is full"}]}});
    peer.answer(200, revealing);
    for (kind, sees_key) in [("operator", true), ("monitor", false)] {
        let token = server.token(kind, grants(kind, ""), None);
        let once = server.conn_with(&token).call("GET", "/v1/cluster", "", None).ok();
        let mut stream = Events(Chunks::get(server.conn_with(&token), "/v1/cluster", STREAM));
        for view in [once, stream.next().unwrap().1, stream.next().unwrap().1] {
            let text = view.to_string();
            assert!(text.contains("is full") && text.contains(KEY) == sees_key, "{kind}: {text}");
        }
    }
}

/// A stream begins with a snapshot; updates hold only what is new.
#[test]
fn cluster_view() {
    let server = TestServer::start();
    let peer = Peer::start(&server);
    server.record_event("</script><b>");
    peer.answer(200, report(7, &[1, 2]));
    let once = server.get("/v1/cluster").ok();
    assert_eq!(once["gathered_by"], "node0");
    assert_eq!(node(&once, "node1")["events"].as_array().unwrap().len(), 2);
    assert_eq!(node(&once, "node0")["events"].as_array().unwrap().last().unwrap()["detail"], "</script><b>");

    let mut stream = Events::open(&server);
    assert_eq!(stream.0.head.header("content-type"), Some("text/event-stream; charset=utf-8"));
    assert_eq!(stream.0.head.header("cache-control"), Some("no-store"));
    let (name, first) = stream.next().unwrap();
    assert_eq!(name, "snapshot");
    assert_eq!(node(&first, "node1")["events"].as_array().unwrap().len(), 2);
    peer.answer(200, report(7, &[3]));
    let begun = Instant::now();
    loop {
        let (name, update) = stream.next().unwrap();
        assert_eq!(name, "update");
        assert_eq!(node(&update, "node0")["events"], json!([]), "nothing is sent twice");
        if node(&update, "node1")["events"][0]["seq"] == 3 {
            break;
        }
        assert!(begun.elapsed() < WAIT_MAX, "never the third event");
    }
    let Request { line, .. } = peer.requests().pop().unwrap();
    assert!(line.starts_with("GET /v1/observation?since=2&figures_since_ms="), "{line}");
}

/// A member that does not answer is unreachable, with a reason and a time, until it answers again.
#[test]
fn unreachable_members() {
    let server = TestServer::start();
    let peer = Peer::start(&server);
    peer.refuse();
    let mut stream = Events::open(&server);
    let (_, first) = stream.next().unwrap();
    let silent = node(&first, "node1");
    assert_eq!(silent["reachable"], false);
    assert!(silent["reason"].is_string(), "{silent}");
    let since = silent["unreachable_since_ms"].as_u64().unwrap();
    peer.answer(503, json!({}));
    let begun = Instant::now();
    loop {
        let (_, update) = stream.next().unwrap();
        assert_eq!(node(&update, "node1")["unreachable_since_ms"], since, "since the first time");
        if node(&update, "node1")["reason"].as_str().is_some_and(|reason| reason.starts_with("503")) {
            break;
        }
        assert!(begun.elapsed() < WAIT_MAX);
    }
    peer.answer(200, report(1, &[]));
    while node(&stream.next().unwrap().1, "node1")["reachable"] != true {
        assert!(begun.elapsed() < WAIT_MAX);
    }
}

/// All watchers share one poll per second, which ends with the last of them. They have a limit of their own and
/// take no permit of ordinary requests.
#[test]
fn watchers_are_bounded_and_share_polls() {
    let server = TestServer::with(|options, _| options.requests_in_flight_max = 1);
    let peer = Peer::start(&server);
    peer.answer(200, report(1, &[]));
    let begun = Instant::now();
    let mut streams: Vec<_> = (0..WATCHERS_MAX).map(|_| Events::open(&server)).collect();
    for stream in &mut streams {
        assert_eq!(stream.next().unwrap().0, "snapshot");
    }
    let problem = server.call("GET", "/v1/cluster", STREAM, None).problem(429, "overloaded");
    assert_eq!(problem["limit"], WATCHERS_MAX);
    server.get("/v1/cluster").problem(429, "overloaded");
    server.put("/v1/kv/a", "1").ok();
    let rounds = peer.requests().len() as u64;
    assert!(rounds <= begun.elapsed().as_secs() + 1, "{rounds} rounds");

    drop(streams);
    let begun = Instant::now();
    while server.call("HEAD", "/v1/cluster", "", None).status != 200
        || server.get("/v1/cluster").status != 200
    {
        assert!(begun.elapsed() < WAIT_MAX, "no watcher was released");
    }
    // Polling has ended when the count stays the same for longer than a round.
    let (mut count, mut since) = (peer.requests().len(), Instant::now());
    while since.elapsed() < Duration::from_millis(2_500) {
        assert!(begun.elapsed() < WAIT_MAX, "polling goes on without watchers");
        let now = peer.requests().len();
        if now != count {
            (count, since) = (now, Instant::now());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A graceful stop ends streams properly and does not wait for them.
#[test]
fn streams_end_with_the_server() {
    let server = TestServer::with(|options, _| options.port.shutdown_timeout = UNREACHED);
    let peer = Peer::start(&server);
    peer.answer(200, report(1, &[]));
    let mut stream = Events::open(&server);
    stream.next().unwrap();
    drop(server.handle.stop(true));
    while stream.next().is_some() {}
    server.until_stopped();
}

/// Requests for another member's faults are forwarded to it, and its answer is returned unchanged.
#[test]
fn forwarded_faults() {
    let server = TestServer::start();
    let peer = Peer::start(&server);
    let disabled = TestServer::with(|_, options| options.fault_injection = false);
    disabled.post("/v1/members/node0/faults", "{}").problem(404, "no_such_route");
    peer.answer(200, json!({"id": 4}));
    let body = r#"{"kind":"actor_panic","component":"store"}"#;
    assert_eq!(server.post("/v1/members/node0/faults", body).ok(), json!({"id": 4}));
    assert_eq!(peer.requests().pop().unwrap().body, body);
    server.get("/v1/members/node0/faults").ok();
    server.delete("/v1/members/node0/faults").ok();
    let lines: Vec<String> = peer.requests().into_iter().map(|request| request.line).collect();
    assert_eq!(lines, ["POST /v1/faults", "GET /v1/faults", "DELETE /v1/faults"]);

    peer.answer(400, json!({"code": "invalid_parameter"}));
    let refused = server.post("/v1/members/node0/faults", "{}");
    assert_eq!((refused.status, &refused.json()["code"]), (400, &json!("invalid_parameter")));
    assert_eq!(refused.header("content-type"), Some("application/problem+json"));
    peer.refuse();
    let problem = server.post("/v1/members/node0/faults", "{}").problem(504, "outcome_unknown");
    assert!(problem["detail"].as_str().unwrap().starts_with("node0 did not respond: "), "{problem}");
    server.post("/v1/members/nobody/faults", "{}").problem(404, "no_such_member");
    server.post("/v1/members/a%20b/faults", "{}").problem(400, "invalid_parameter");
    server.put("/v1/members/node0/faults", "{}").problem(405, "method_not_allowed");
}
