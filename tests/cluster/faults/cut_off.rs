//! A node that is cut off sends its clients away, and cleans up after them later. A node that was only paused keeps them.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use serde_json::json;

use crate::support::{eventually, http, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(30);
const HAS_LEADER: &str = "Grpc-Metadata-hasleader";

/// A response that is read piece by piece.
struct Open(TcpStream, String);

impl Open {
    fn new(port: u16, request: &Request) -> Self {
        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        socket.set_read_timeout(Some(LIMIT)).unwrap();
        socket.write_all(&request.wire()).unwrap();
        Self(socket, String::new())
    }

    /// Reads until the response has `text` or an error, and returns all of it so far.
    fn until(&mut self, text: &str) -> &str {
        eventually(text, LIMIT, || {
            let mut piece = [0; 4096];
            let bytes = self.0.read(&mut piece).unwrap();
            self.1.push_str(&String::from_utf8_lossy(&piece[..bytes]));
            (self.1.contains(text) || self.1.contains("error")).then_some(()).ok_or(self.1.clone())
        });
        &self.1
    }
}

fn start() -> Cluster {
    Cluster::start_plan(&Plan {
        etcd: true,
        flags: vec!["--enable-fault-injection".into()],
        ..Plan::nodes(3)
    })
}

fn cut_off(cluster: &Cluster, node: usize) {
    cluster.inject(node, &json!({ "kind": "peer_drop", "duration": "10m" }));
}

/// Of the key "a": over HTTP, for an etcd client, and for one that requires a leader.
fn watches(cluster: &Cluster, node: usize) -> [Open; 3] {
    let create = || Request::post("/v3/watch", r#"{"create_request":{"key":"YQ==","progress_notify":true}}"#);
    let mut watches = [
        Open::new(cluster.port(node), &Request::get("/v1/watch?key=a")),
        Open::new(cluster.etcd_port(node), &create()),
        Open::new(cluster.etcd_port(node), &create().header(HAS_LEADER, "true")),
    ];
    for watch in &mut watches {
        watch.until("revision");
    }
    watches
}

#[test]
fn a_node_that_is_cut_off_ends_its_watches_and_refuses_calls_that_require_a_leader() {
    let cluster = start();
    let nodes = [cluster.leader(), (cluster.leader() + 1) % 3];
    let all = nodes.map(|node| watches(&cluster, node));
    nodes.iter().for_each(|node| cut_off(&cluster, *node));
    for (node, mut watches) in nodes.into_iter().zip(all) {
        for (watch, reason) in watches.iter_mut().zip(["too_stale", "request timed out", "no leader"]) {
            let text = watch.until(reason);
            assert!(text.contains(reason), "{text}");
        }
        // If it had waited, the outcome of this write would be unknown.
        let put = Request::post("/v3/kv/put", r#"{"key":"YQ=="}"#).header(HAS_LEADER, "true");
        let answer = http::send(cluster.etcd_port(node), &put.header("Grpc-Timeout", "5S")).unwrap();
        assert_eq!(answer.json()["message"], "etcdserver: no leader");
    }
}

/// The leader resumes first, so it does not find a majority at once.
#[test]
fn a_leader_that_was_paused_keeps_its_watches() {
    let mut cluster = start();
    let leader = cluster.leader();
    let watches = watches(&cluster, leader);
    (0..3).for_each(|node| cluster.pause(node));
    sleep(Duration::from_secs(6));
    cluster.resume(leader);
    sleep(Duration::from_millis(800));
    (0..3).filter(|node| *node != leader).for_each(|node| cluster.resume(node));
    cluster.wait_formed();
    cluster.must_put(leader, "a", "seen");
    for (mut watch, value) in watches.into_iter().zip(["seen", "c2Vlbg==", "c2Vlbg=="]) {
        let text = watch.until(value);
        assert!(text.contains(value), "{text}");
    }
}

#[test]
fn a_waiter_that_gave_up_without_a_quorum_does_not_keep_the_lock() {
    let cluster = start();
    let (leader, node) = (cluster.leader(), (cluster.leader() + 1) % 3);
    let grant =
        || cluster.ask(leader, &Request::post("/v1/leases", r#"{"ttl":"10m"}"#)).json()["lease"].clone();
    let take = |lease, wait| {
        Request::post(format!("/v1/locks/job?timeout={wait}"), json!({ "lease": lease }).to_string())
    };
    let state_is = |field: &str, expected| {
        eventually(field, LIMIT, || {
            let state = cluster.ask(leader, &Request::get("/v1/locks/job")).json();
            (state[field] == expected).then_some(()).ok_or(state.to_string())
        });
    };
    let (holder, waiter) = (grant(), grant());
    assert_eq!(cluster.ask(leader, &take(&holder, "1s")).status, 200);
    let mut waiting = Open::new(cluster.port(node), &take(&waiter, "5s"));
    state_is("waiting", json!(1));
    cut_off(&cluster, node);
    assert!(waiting.until("applied").contains(r#""applied":"unknown""#));
    cluster.ask(leader, &Request::delete(format!("/v1/locks/job?lease={}", holder.as_str().unwrap())));
    state_is("lease", waiter);
    cluster.ask(node, &Request::delete("/v1/faults"));
    state_is("locked", json!(false));
}
