//! Nodes join in any start order and through any member. Joining is idempotent, and a node never joins a different
//! cluster.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::http;
use crate::support::{eventually, ports, Cluster, Node, Plan, Request, Response};

/// Time limit for five nodes that start at the same time on two cores.
const FORM_LIMIT: Duration = Duration::from_secs(60);
const RESTART_LIMIT: Duration = Duration::from_secs(20);
/// How long to check that a node is not accepted.
const WATCH: Duration = Duration::from_secs(3);

fn names(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|i| format!("node{i}")).collect()
}

/// All nodes have the same cluster id and revision, distinct node ids, and return each other's writes.
fn check_one_cluster(cluster: &Cluster) {
    let statuses: Vec<_> = cluster.running().into_iter().map(|i| cluster.status(i)).collect();
    let cluster_ids: Vec<_> = statuses.iter().map(|s| s.cluster_id().unwrap()).collect();
    assert!(cluster_ids.windows(2).all(|two| two[0] == two[1]), "{cluster_ids:?}");
    let mut ids: Vec<_> = statuses.iter().map(|s| s.id().unwrap()).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), statuses.len(), "ids are distinct: {ids:?}");
    let last = *cluster.running().last().unwrap();
    cluster.must_put(last, "together", "yes");
    for i in cluster.running() {
        assert_eq!(cluster.must_get(i, "together").as_deref(), Some("yes"));
    }
}

#[test]
fn five_at_the_same_moment() {
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    let join = cluster.join_flag(0);
    for i in (0..5).rev() {
        cluster.start_node(i, (i > 0).then_some(&join));
    }
    cluster.wait_members(&names(0..5), FORM_LIMIT);
    check_one_cluster(&cluster);
}

#[test]
fn first_node_started_last() {
    let mut cluster = Cluster::prepare(&Plan::nodes(5));
    let join = cluster.join_flag(0);
    for i in 1..5 {
        cluster.start_node(i, Some(&join));
    }
    for i in 1..5 {
        let status = cluster.nodes[i].wait_answers(FORM_LIMIT);
        assert_eq!(status.leader(), None, "a node that waits to join leads nothing");
        check_starting(&cluster, i);
    }
    cluster.start_node(0, None);
    cluster.wait_members(&names(0..5), FORM_LIMIT);
    check_one_cluster(&cluster);
}

/// A node that has not joined yet refuses requests and reports its state.
fn check_starting(cluster: &Cluster, i: usize) {
    let write = cluster.put(i, "early", "no", "timeout=300ms");
    assert_eq!((write.status, write.code().as_str()), (503, "starting"), "{}", write.text());
    assert_eq!(write.applied(), "no");
    let read = cluster.get(i, "early", "timeout=300ms");
    assert_eq!((read.status, read.code().as_str()), (503, "starting"), "{}", read.text());
    assert_eq!(cluster.ask(i, &Request::get("/readyz")).status, 503);
}

fn post_join(cluster: &Cluster, via: usize, name: &str, raft: u16, http: u16) -> Response {
    let body = format!(r#"{{"id":"{name}","addr":"localhost:{raft}","http_addr":"localhost:{http}"}}"#);
    cluster.ask(via, &Request::post("/join", body))
}

/// Joins through a follower, through a list whose first address is unreachable, and repeatedly.
#[test]
fn through_any_member_and_idempotent() {
    let mut cluster = Cluster::prepare(&Plan::nodes(4));
    cluster.start_node(0, None);
    let join = cluster.join_flag(0);
    cluster.start_node(1, Some(&join));
    cluster.wait_members(&names(0..2), FORM_LIMIT);
    let follower = 1 - cluster.leader();
    let dead = ports::free();
    let list = format!("localhost:{dead},{}", cluster.join_flag(follower));
    cluster.start_node(2, Some(&list));
    cluster.wait_members(&names(0..3), FORM_LIMIT);
    check_one_cluster(&cluster);

    // A repeated join request for a running member keeps its id and its vote.
    let before = cluster.status(0).members();
    for via in [0, 1, 2, 0] {
        let (raft, http) = (cluster.nodes[2].raft, cluster.nodes[2].http);
        let answer = post_join(&cluster, via, "node2", raft, http);
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert_eq!(answer.json()["id"].as_u64(), cluster.status(2).id(), "{}", answer.text());
    }
    // The HTTP address is optional; without it, the stored one is kept.
    let body = format!(r#"{{"id":"node2","addr":"localhost:{}"}}"#, cluster.nodes[2].raft);
    let answer = cluster.ask(1, &Request::post("/join", body));
    assert_eq!(answer.status, 200, "{}", answer.text());
    let after = cluster.status(0).members();
    assert_eq!(ids(&after), ids(&before));
    assert_eq!(after[2].haddr, before[2].haddr);

    // A node that is not running gets the same id twice, and stays a learner.
    let (raft, http) = (cluster.nodes[3].raft, cluster.nodes[3].http);
    let first = post_join(&cluster, 0, "absent", raft, http);
    let second = post_join(&cluster, 1, "absent", raft, http);
    assert_eq!((first.status, second.status), (200, 200), "{} {}", first.text(), second.text());
    assert_eq!(first.json()["id"], second.json()["id"]);
    assert!(first.json()["id"].is_u64());
    let absent = cluster.status(cluster.leader()).member("absent").expect("it is listed");
    assert!(!absent.voter, "a node that was never heard of has no vote");

    // First without its HTTP address, then with it.
    let (raft, http) = (ports::free(), ports::free());
    let body = format!(r#"{{"id":"later","addr":"localhost:{raft}"}}"#);
    let first = cluster.ask(0, &Request::post("/join", body));
    let second = post_join(&cluster, 1, "later", raft, http);
    assert_eq!((first.status, second.status), (200, 200), "{} {}", first.text(), second.text());
    assert_eq!(first.json()["id"], second.json()["id"]);
    let later = cluster.status(cluster.leader()).member("later").expect("it is listed");
    assert_eq!(later.haddr, format!("localhost:{http}"));
    cluster.must_put(0, "still", "writable");
}

fn ids(members: &[crate::support::status::Member]) -> Vec<(String, u64, bool)> {
    members.iter().map(|m| (m.name.clone(), m.id, m.voter)).collect()
}

/// A member that restarts ignores `-join`.
#[test]
fn member_ignores_join() {
    let mut cluster = Cluster::start(3);
    let id = cluster.status(2).id();
    let leader = cluster.leader();
    cluster.must_put(leader, "k", "v");
    cluster.terminate(2);
    let nowhere = format!(":{}", ports::free());
    cluster.start_node(2, Some(&nowhere));
    cluster.wait_members(&names(0..3), RESTART_LIMIT);
    assert_eq!(cluster.status(2).id(), id);
    assert_eq!(cluster.must_get(2, "k").as_deref(), Some("v"));
}

/// A second node with the name of a running member exits. It can then join under another name.
#[test]
fn impostor_stays_outside() {
    let mut cluster = Cluster::start(3);
    let before = ids(&cluster.status(0).members());
    let dir = cluster.dir().join("impostor");
    fs::create_dir(&dir).unwrap();
    let mut impostor = Node::new("node2", &dir, ports::free(), ports::free());
    impostor.start(Some(&cluster.join_flag(0)));
    assert_eq!(impostor.reap(RESTART_LIMIT).code, Some(1), "{}", impostor.log_tail());
    assert!(
        impostor.log_text().trim_end().ends_with("choose another name with -id"),
        "{}",
        impostor.log_tail()
    );
    assert_eq!(ids(&cluster.status(0).members()), before);
    check_one_cluster(&cluster);

    impostor.name = "node3".into();
    cluster.nodes.push(impostor);
    cluster.start_node(3, Some(&cluster.join_flag(0)));
    cluster.wait_members(&names(0..4), FORM_LIMIT);
}

#[test]
fn waiting_node_says_for_whom_and_stops_cleanly() {
    let mut cluster = Cluster::prepare(&Plan::nodes(2));
    cluster.start_node(1, Some(&cluster.join_flag(0)));
    let line = format!("waiting to join through localhost:{}: connection refused", cluster.port(0));
    wait_for_log(&cluster.nodes[1], &line);
    assert_eq!(cluster.terminate(1).code, Some(0));
}

#[test]
fn start_ends_with_the_address_and_has_no_empty_field() {
    let cluster = Cluster::start(2);
    for node in &cluster.nodes {
        let log = wait_for_log(node, &format!("ready: http://localhost:{}\n", node.http));
        assert!(log.lines().all(|line| !line.trim_end().ends_with(':')), "{log}");
    }
}

fn wait_for_log(node: &Node, text: &str) -> String {
    eventually(text, RESTART_LIMIT, || {
        Some(node.log_text()).filter(|log| log.contains(text)).ok_or_else(|| node.log_tail())
    })
}

/// Two single-node clusters stay separate, even if one is asked to add the other's node, or a member of one starts
/// with `-join` to the other.
#[test]
fn other_cluster_is_refused() {
    let mut a = Cluster::start(1);
    let mut b = Cluster::start_plan(&Plan::nodes(1));
    let (a_id, b_id) = (a.status(0).cluster_id().unwrap(), b.status(0).cluster_id().unwrap());
    assert_ne!(a_id, b_id);
    a.must_put(0, "whose", "a");
    b.must_put(0, "whose", "b");
    let b_node = b.status(0).id();

    // With a new name, and with a name that exists in both clusters.
    for name in ["stranger", "node0"] {
        let body = format!(
            r#"{{"id":"{name}","addr":"localhost:{}","http_addr":"localhost:{}"}}"#,
            b.nodes[0].raft, b.nodes[0].http
        );
        let answer = http::send(a.port(0), &Request::post("/join?timeout=3s", body)).unwrap();
        assert_eq!((answer.status, answer.code().as_str()), (409, "conflict"), "{name}: {}", answer.text());
    }
    let end = Instant::now() + WATCH;
    while Instant::now() < end {
        let status = a.status(0);
        let voters: Vec<_> = status.members().into_iter().filter(|m| m.voter).collect();
        assert_eq!(voters.len(), 1, "{:?}", status.members());
        assert_eq!((voters[0].name.as_str(), voters[0].id), ("node0", status.id().unwrap()));
        assert!(
            status.members().iter().all(|m| m.voter || !m.reachable),
            "a node of another cluster counts as reachable: {:?}",
            status.members()
        );
        check_untouched(&b, &b_id, b_node);
        thread::sleep(Duration::from_millis(100));
    }
    a.must_put(0, "still", "writable");

    // Start B's directory with `-join` to A.
    b.terminate(0);
    let join_a = a.join_flag(0);
    b.start_node(0, Some(&join_a));
    eventually("B leads itself again", RESTART_LIMIT, || {
        b.nodes[0].status()?.leader().ok_or_else(|| "no leader".to_owned())
    });
    check_untouched(&b, &b_id, b_node);
    // The same with A's directory, after restarting everything.
    a.terminate(0);
    a.restart(0);
    eventually("A leads itself again", RESTART_LIMIT, || {
        a.nodes[0].status()?.leader().ok_or_else(|| "no leader".to_owned())
    });
    assert_eq!(a.must_get(0, "whose").as_deref(), Some("a"));
}

fn check_untouched(b: &Cluster, cluster_id: &str, node_id: Option<u64>) {
    let status = b.status(0);
    assert_eq!(status.cluster_id().as_deref(), Some(cluster_id));
    assert_eq!(status.id(), node_id);
    assert_eq!(status.members().len(), 1, "{:?}", status.members());
    assert_eq!(status.state(), "leader");
    assert_eq!(b.must_get(0, "whose").as_deref(), Some("b"));
}
