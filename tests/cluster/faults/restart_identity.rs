//! A node's identity is stored on its disk and survives restarts. An inconsistent directory is refused with a clear
//! error, left unchanged, and never treated as empty.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::support::node::Node;
use crate::support::{eventually, ports, Cluster, Plan, Request};

const START_LIMIT: Duration = Duration::from_secs(20);
/// Time limit for a node to refuse to start.
const REFUSE_LIMIT: Duration = Duration::from_secs(15);
/// The exit codes of a wrong command for this directory, and of data that cannot be trusted.
const FAILED: i32 = 1;
const UNFIT: i32 = 70;

fn identity(node: &Node) -> serde_json::Value {
    serde_json::from_slice(&fs::read(node.data.join("identity.json")).unwrap()).unwrap()
}

/// The file contains the cluster, id and name, matches `/status`, and does not change at restarts.
#[test]
fn identity_outlives_restarts() {
    let mut cluster = Cluster::start(3);
    let before: Vec<_> = cluster.nodes.iter().map(identity).collect();
    for (i, identity) in before.iter().enumerate() {
        let status = cluster.status(i);
        assert_eq!(identity["name"], format!("node{i}"));
        assert_eq!(identity["node_id"].as_u64(), status.id());
        assert_eq!(identity["cluster_id"].as_str(), status.cluster_id().as_deref());
        assert!(cluster.nodes[i].data.join("rocksdb").is_dir());
        assert!(cluster.nodes[i].data.join("wal").is_dir());
    }
    cluster.must_put(0, "k", "v");
    cluster.kill9_all(&[0, 1, 2]);
    (0..3).for_each(|i| cluster.restart(i));
    cluster.wait_formed();
    assert_eq!(cluster.nodes.iter().map(identity).collect::<Vec<_>>(), before);
    assert_eq!(cluster.must_get(1, "k").as_deref(), Some("v"));
}

/// Stops a single node with some data, and copies its directory.
fn with_data(cluster: &mut Cluster) -> std::path::PathBuf {
    cluster.start_node(0, None);
    cluster.wait_formed();
    for i in 0..50 {
        cluster.must_put(0, &format!("k{i}"), "v");
    }
    assert_eq!(cluster.terminate(0).code, Some(0));
    let pristine = cluster.dir().join("pristine");
    copy(&cluster.nodes[0].data, &pristine);
    pristine
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

type Damage = Box<dyn Fn(&Path)>;

/// Each of these kinds of damage must prevent the start.
#[test]
fn damaged_directory_is_refused() {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    let pristine = with_data(&mut cluster);
    let whole = fs::read_to_string(pristine.join("identity.json")).unwrap();
    let cut = whole[..whole.len() / 2].to_owned();
    let write =
        |text: String| move |data: &Path| fs::write(data.join("identity.json"), text.as_bytes()).unwrap();
    let cases: Vec<(&str, Damage)> = vec![
        ("identity.json is empty", Box::new(write(String::new()))),
        ("identity.json is cut", Box::new(write(cut))),
        ("identity.json is not JSON", Box::new(write("{\u{0}\u{0}".into()))),
        ("identity.json is missing", Box::new(|data| fs::remove_file(data.join("identity.json")).unwrap())),
        (
            "identity.json and the state are missing, the log is not",
            Box::new(|data| {
                fs::remove_file(data.join("identity.json")).unwrap();
                fs::remove_dir_all(data.join("rocksdb")).unwrap();
            }),
        ),
        ("the wal is missing", Box::new(|data| fs::remove_dir_all(data.join("wal")).unwrap())),
        (
            "the wal is empty",
            Box::new(|data| {
                fs::remove_dir_all(data.join("wal")).unwrap();
                fs::create_dir(data.join("wal")).unwrap();
            }),
        ),
    ];
    for (what, damage) in cases {
        restore(&cluster.nodes[0].data, &pristine);
        damage(&cluster.nodes[0].data);
        let identity_before = fs::read(cluster.nodes[0].data.join("identity.json")).ok();
        let named = if what.contains("wal") { "wal is missing or empty" } else { "identity.json" };
        expect_refusal(&mut cluster, what, UNFIT, named);
        let identity_after = fs::read(cluster.nodes[0].data.join("identity.json")).ok();
        assert_eq!(identity_after, identity_before, "{what}: the directory was changed");
    }

    // The undamaged copy has all data.
    restore(&cluster.nodes[0].data, &pristine);
    cluster.restart(0);
    cluster.wait_formed();
    assert_eq!(cluster.must_get(0, "k49").as_deref(), Some("v"));
}

fn restore(data: &Path, pristine: &Path) {
    fs::remove_dir_all(data).unwrap();
    copy(pristine, data);
}

/// Starts the node, which must exit with this code and a message that contains `named`.
fn expect_refusal(cluster: &mut Cluster, what: &str, expected: i32, named: &str) {
    fs::remove_file(&cluster.nodes[0].log).unwrap();
    cluster.restart(0);
    let node = &mut cluster.nodes[0];
    let code = eventually(&format!("the node refuses to start: {what}"), REFUSE_LIMIT, || {
        node.exited().ok_or_else(|| match node.status() {
            Ok(status) => format!("it runs: {}", status.0),
            Err(reason) => reason,
        })
    });
    let said = node.log_text();
    println!("{what}: exit {code:?}: {}", said.trim_end().lines().last().unwrap_or_default());
    assert_eq!(code, Some(expected), "{what}:\n{said}");
    assert!(said.contains(named), "{what}: the message does not name it:\n{said}");
    assert!(!said.contains("panicked"), "{what}: it panicked:\n{said}");
}

/// A lost state machine is rebuilt from the log, and never treated as empty.
#[test]
fn lost_state_machine_is_no_empty_one() {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    with_data(&mut cluster);
    fs::remove_dir_all(cluster.nodes[0].data.join("rocksdb")).unwrap();
    cluster.restart(0);
    cluster.wait_formed();
    for i in 0..50 {
        assert_eq!(cluster.must_get(0, &format!("k{i}")).as_deref(), Some("v"));
    }
}

/// A node can be stopped even if a read at its start blocks forever, here from a pipe, in practice from a hanging
/// disk.
#[test]
fn start_that_hangs_can_be_stopped() {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    with_data(&mut cluster);
    let pipe = cluster.nodes[0].data.join("rocksdb/CURRENT-GENERATION");
    fs::remove_file(&pipe).unwrap();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let said = cluster.nodes[0].log_text().len();
    cluster.restart(0);
    eventually("the node opens its data", START_LIMIT, || {
        let says = cluster.nodes[0].log_text()[said..].to_owned();
        says.contains("node0 (id 1) of cluster").then_some(()).ok_or(says)
    });
    assert_eq!(cluster.status(0).state(), "starting");
    assert_eq!(cluster.terminate(0).code, Some(0));
}

#[test]
fn other_name_is_refused() {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    with_data(&mut cluster);
    cluster.nodes[0].name = "somebody".into();
    expect_refusal(&mut cluster, "another name", FAILED, r#"belongs to node "node0", not to "somebody""#);
}

/// A node that has not finished joining does not create a cluster when it restarts without `-join`, since its
/// directory is not empty.
#[test]
fn unfinished_join_founds_nothing() {
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    let nowhere = format!(":{}", ports::free());
    cluster.start_node(0, Some(&nowhere));
    // The node answers requests before it has written anything.
    eventually("the node saves its identity", START_LIMIT, || {
        fs::metadata(cluster.nodes[0].data.join("identity.json")).map_err(|error| error.to_string())
    });
    cluster.kill9(0);
    cluster.restart(0);
    eventually("the node says what it waits for", START_LIMIT, || {
        let said = cluster.send(0, &Request::get("/readyz")).map_err(|failure| failure.to_string())?.text();
        said.contains("start this node with -join").then_some(()).ok_or(said)
    });
    assert_eq!(cluster.status(0).cluster_id(), None);
}

#[test]
fn a_copy_of_a_directory_exits_while_the_original_runs() {
    let mut cluster = Cluster::start(3);
    cluster.terminate(2);
    let home = cluster.dir().join("copy");
    let mut clone = Node::new("node2", &home, ports::free(), ports::free());
    copy(&cluster.nodes[2].data, &clone.data);
    cluster.restart(2);
    cluster.wait_formed();
    clone.start(None);
    assert_eq!(clone.reap(START_LIMIT).code, Some(FAILED));
    assert!(clone.log_text().contains("this data directory is a copy"), "{}", clone.log_tail());
    cluster.must_put(2, "k", "v");
    assert!(cluster.nodes.iter().all(|node| !node.log_text().contains("moves from")));

    // A supervisor starts it again, perhaps while the original is out of reach.
    cluster.kill9(2);
    clone.start(None);
    assert_eq!(clone.reap(START_LIMIT).code, Some(FAILED));
    assert!(clone.log_text().contains("has an outdated copy"), "{}", clone.log_tail());
}
