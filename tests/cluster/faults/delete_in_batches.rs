//! A node whose own keys fill its disk, so that their events do not fit. One command deletes them all the same.

use std::time::Duration;

use serde_json::{json, Value};

use crate::support::commands::{client, fails, output_of};
use crate::support::{eventually, skip, Cluster, Plan, Request, SmallDisk, Turn};

const DISK_MIB: u32 = 64;
/// Long names fill the disk with few requests. As with small keys, a delete has to write as much as it frees.
const NAME_BYTES: usize = 4_000;
const KEYS_PER_WRITE: usize = 25;
/// So many writes are more than the disk holds.
const WRITES_MAX: usize = ((DISK_MIB as usize) << 20) / (NAME_BYTES * KEYS_PER_WRITE);
const LIMIT: Duration = Duration::from_secs(60);

/// Writes names that cannot be compressed until the node refuses them, and returns their number.
fn fill(cluster: &Cluster) -> usize {
    let mut dice = fastrand::Rng::with_seed(1);
    for writes in 0..WRITES_MAX {
        let mut name = || String::from_iter(std::iter::repeat_with(|| dice.alphanumeric()).take(NAME_BYTES));
        let pairs = (0..KEYS_PER_WRITE).map(|_| (format!("junk/{}", name()), json!("v")));
        let response = cluster.ask(0, &Request::post("/key", Value::Object(pairs.collect()).to_string()));
        if response.status == 507 {
            return writes * KEYS_PER_WRITE;
        }
        assert_eq!(response.status, 200, "{}", response.text());
    }
    panic!("the node has refused no value");
}

#[test]
fn a_prefix_that_has_filled_the_disk_is_deleted_in_batches_and_writes_resume() {
    let _turn = Turn::alone();
    let dir = tempfile::Builder::new().prefix("vaultdb-disks-").tempdir().unwrap();
    let disk = match SmallDisk::mount(&dir.path().join("0"), DISK_MIB) {
        Ok(disk) => disk,
        Err(why) => return skip("a delete on a full disk", &why),
    };
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    cluster.nodes[0].data = disk.path.join("data");
    cluster.start_node(0, None);
    cluster.wait_formed();
    cluster.must_put(0, "junk0", "kept");
    let keys = fill(&cluster);

    fails(&mut client(&cluster, &["del", "--prefix", "junk/"]), 1, &["not applied", "507", "--in-batches"]);
    assert_eq!(output_of(&cluster, "ls junk/").lines().count(), keys);

    // A slow flush can make the outcome of a batch unknown, which is a remark on standard error.
    let output =
        client(&cluster, &["del", "--prefix", "junk/", "--in-batches", "--output=json"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["deleted"] == keys || report["exact"] == false, "{report} for {keys} keys");
    assert_eq!(output_of(&cluster, "ls"), "junk0");

    eventually("writes resume", LIMIT, || {
        let response = cluster.put(0, "later", "v", "");
        (response.status == 200).then_some(()).ok_or_else(|| response.text())
    });
    assert_eq!(cluster.nodes[0].exited(), None, "{}", cluster.nodes[0].log_tail());
}
