//! Another program leaves little space on the disks of a cluster. Values are refused with 507 only if no majority has room. Reads, deletes
//! and membership changes continue. See `paused_disk.rs` for a disk without a free byte.

use std::time::Duration;

use crate::core::frozen_data::{check_migrated, offline};
use crate::support::frozen::Frozen;
use crate::support::{eventually, skip, Cluster, Node, Plan, Request, Response, SmallDisk};
use tempfile::TempDir;

/// Size of a node's disk. Writes are refused below a twentieth of it (4.8 MiB) and accepted again at 6 MiB.
const DISK_MIB: u32 = 96;
/// Between the floor (1.2 MiB) and the limit for values.
const LOW_BYTES: u64 = 3 * 1024 * 1024;
/// Time limit for a node to check its disk, which it does once a second.
const LOOK_LIMIT: Duration = Duration::from_secs(15);
/// Time limit for a node to exit.
const END_LIMIT: Duration = Duration::from_secs(30);

/// The disks of a test.
struct Disks {
    /// One for each node.
    mounted: Vec<SmallDisk>,
    _dir: TempDir,
}

impl Disks {
    /// `None` if this machine does not allow mounting.
    fn new(count: usize) -> Option<Self> {
        let dir = tempfile::Builder::new().prefix("vaultdb-disks-").tempdir().unwrap();
        let disk = |i: usize| SmallDisk::mount(&dir.path().join(i.to_string()), DISK_MIB);
        let mounted = (0..count).map(disk).collect::<Result<_, String>>();
        Some(Self { mounted: mounted.inspect_err(|why| skip("nodes on small disks", why)).ok()?, _dir: dir })
    }

    fn make_tight(&self, cluster: &Cluster, i: usize) {
        eventually(&format!("node{i} says that its disk is tight"), LOOK_LIMIT, || {
            self.mounted[i].leave(LOW_BYTES);
            let (state, reason) = cluster.status(i).component("disk");
            (state == "degraded" && reason.starts_with("tight: ")).then_some(()).ok_or(reason)
        });
    }
}

/// Starts nodes on the small disks.
fn start(disks: &Disks, nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(&Plan::nodes(nodes));
    for (node, disk) in cluster.nodes.iter_mut().zip(&disks.mounted) {
        node.data = disk.path.join("data");
    }
    cluster.start_node(0, None);
    let join = cluster.join_flag(0);
    (1..nodes).for_each(|i| cluster.start_node(i, Some(&join)));
    cluster.wait_formed();
    cluster
}

/// The state of the disk as reported by the node.
fn disk_state(cluster: &Cluster, i: usize) -> String {
    let status = cluster.status(i);
    let components = status.0["health"]["components"].as_array().unwrap().clone();
    let disk = components.iter().find(|component| component["name"] == "disk").expect("a disk");
    disk["state"].as_str().unwrap().to_owned()
}

/// Sends every kind of request that sets a value to node `i`.
fn growth(cluster: &Cluster, i: usize) -> Vec<Response> {
    let create = Request::put("/v1/kv/new", "v").header("If-None-Match", "*");
    vec![
        cluster.put(i, "refused", "v", ""),
        cluster.put(i, "refused", "v", "ack=leader"),
        cluster.ask(i, &Request::post("/key", r#"{"refused":"v"}"#)),
        cluster.ask(i, &create),
    ]
}

/// Expects that all of them are refused because of the disk of `low`.
fn refused_for(cluster: &Cluster, i: usize, low: &str) {
    for response in growth(cluster, i) {
        assert_eq!(response.status, 507, "{}", response.text());
        assert_eq!((response.code().as_str(), response.applied().as_str()), ("out_of_space", "no"));
        let problem = response.json();
        let detail = problem["detail"].as_str().unwrap();
        let needed = problem["limit"].as_u64().unwrap();
        assert!(detail.contains(&format!("the disk of {low}")), "{detail}");
        assert!(detail.contains("bytes are free") && detail.contains(&needed.to_string()), "{detail}");
    }
}

/// Waits until node `i` refuses such writes because of the disk of `low`.
fn wait_refused(cluster: &Cluster, i: usize, low: &str) {
    eventually(&format!("node{i} refuses growth"), LOOK_LIMIT, || {
        match cluster.put(i, "tried", "v", "").status {
            507 => Ok(()),
            other => Err(other.to_string()),
        }
    });
    refused_for(cluster, i, low);
}

fn wait_taken(cluster: &Cluster, i: usize) {
    eventually(&format!("node{i} takes growth by itself"), LOOK_LIMIT, || {
        match cluster.put(i, "tried", "v", "") {
            response if response.status == 200 => Ok(()),
            response => Err(response.text()),
        }
    });
    eventually(&format!("node{i} says that its disk is healthy"), LOOK_LIMIT, || {
        match disk_state(cluster, i) {
            state if state == "healthy" => Ok(()),
            state => Err(state),
        }
    });
}

/// Reads and deletes succeed through node `i`.
fn reads_and_deletes(cluster: &Cluster, i: usize, key: &str) {
    assert_eq!(cluster.must_get(i, key).as_deref(), Some("v"));
    let early = cluster.delete(i, key, "ack=leader");
    assert_eq!(early.status, 202, "{}", early.text());
    let deleted = cluster.delete(i, key, "");
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    assert_eq!(cluster.must_get(i, key), None);
}

fn metric(cluster: &Cluster, i: usize, name: &str) -> u64 {
    let text = cluster.ask(i, &Request::get("/metrics")).text();
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
    line.unwrap_or_else(|| panic!("no {name}")).parse().unwrap()
}

#[test]
fn growth_ends_on_a_full_disk_and_the_rest_goes_on() {
    let Some(disks) = Disks::new(3) else { return };
    let mut cluster = start(&disks, 3);
    let leader = cluster.leader();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    for i in 0..3 {
        for who in ["follower", "leader"] {
            cluster.must_put(i, &format!("{who}-{i}"), "v");
        }
        assert_eq!(metric(&cluster, i, "vaultdb_disk_read_only"), 0);
    }

    // One tight follower changes nothing, not even for its own clients.
    disks.make_tight(&cluster, follower);
    assert_eq!(cluster.status(follower).0["disk"]["state"], "tight");
    for i in 0..3 {
        reads_and_deletes(&cluster, i, &format!("follower-{i}"));
        cluster.must_put(i, "taken", &i.to_string());
        assert_eq!(cluster.must_get(follower, "taken"), Some(i.to_string()));
    }
    disks.mounted[follower].clear();
    wait_taken(&cluster, follower);

    // A tight leader hands over.
    disks.make_tight(&cluster, leader);
    cluster.wait_for_leader_other_than(leader);
    for i in [follower, other] {
        wait_taken(&cluster, i);
    }

    // A leader that has room refuses values for which no majority has it.
    let successor = cluster.leader();
    let last = follower + other - successor;
    disks.make_tight(&cluster, last);
    wait_refused(&cluster, successor, &format!("node{}", leader.min(last)));
    assert_eq!(disk_state(&cluster, successor), "healthy");

    // If all disks are tight, only growth ends.
    disks.make_tight(&cluster, successor);
    for i in 0..3 {
        wait_refused(&cluster, i, &format!("node{successor}"));
        reads_and_deletes(&cluster, i, &format!("leader-{i}"));
    }
    assert_eq!(metric(&cluster, leader, "vaultdb_disk_read_only"), 1);
    assert_eq!(metric(&cluster, leader, r#"vaultdb_disk_state{state="tight"}"#), 1);
    assert_eq!(metric(&cluster, leader, "vaultdb_disk_room_bytes"), 0);
    assert!(metric(&cluster, leader, "vaultdb_disk_free_bytes") <= LOW_BYTES);
    assert!(metric(&cluster, leader, "vaultdb_disk_total_bytes") > LOW_BYTES);
    join_and_leave(&mut cluster, leader);
    disks.mounted.iter().for_each(SmallDisk::clear);
    for i in [leader, follower, other] {
        wait_taken(&cluster, i);
    }
    for i in 0..3 {
        assert_eq!(cluster.must_get(i, "refused"), None, "what was refused never appears");
    }
}

/// A node joins through the leader, becomes a voter, and is removed.
fn join_and_leave(cluster: &mut Cluster, leader: usize) {
    let node =
        Node::new("node3", &cluster.dir(), crate::support::ports::free(), crate::support::ports::free());
    cluster.nodes.push(node);
    let join = cluster.join_flag(leader);
    cluster.start_node(3, Some(&join));
    cluster.wait_formed();
    let removed = cluster.ask(leader, &Request::delete("/v1/members/node3"));
    assert_eq!(removed.status, 200, "{}", removed.text());
    cluster.nodes[3].reap(END_LIMIT);
    cluster.nodes.pop();
    cluster.wait_formed();
}

/// Each attempt has a little more room than the one before.
#[test]
fn migration_on_a_full_disk_loses_nothing() {
    let frozen = Frozen::of("0.1.0", "node");
    let mut cluster = frozen.prepare();
    let disk = match SmallDisk::mount(&cluster.dir().join("disk"), 400) {
        Ok(disk) => disk,
        Err(why) => return skip("a migration on a full disk", &why),
    };
    frozen.unpack(&disk.path);
    cluster.nodes[0].data = disk.path.join("node0");
    for free_kib in [0, 4, 8, 12, 16, 64] {
        disk.clear();
        disk.leave(free_kib << 10);
        let output = offline(&cluster, &["recover", "--force-new-cluster"]).output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(told.contains("No space left") || (free_kib > 0 && told.contains("answer yes")), "{told}");
    }
    disk.clear();
    check_migrated(&mut cluster, &frozen);
}
