//! Nodes with default settings on small disks, for the tests in which these fill up.

use std::time::Duration;

use tempfile::TempDir;

use crate::support::{eventually, skip, Cluster, Plan, Request, SmallDisk};

pub const MIB: u64 = 1 << 20;
pub const DISK_MIB: u64 = 192;
pub const VALUE_BYTES: usize = 256 << 10;
pub const LIMIT: Duration = Duration::from_secs(60);

/// The nodes are declared first, so that they end before their disks are unmounted.
pub struct Nodes {
    pub cluster: Cluster,
    pub disks: Vec<SmallDisk>,
    _dir: TempDir,
}

impl Nodes {
    /// `None` if this machine does not allow mounting.
    pub fn start(disks_mib: &[u64]) -> Option<Self> {
        Self::start_with(disks_mib, &[])
    }

    pub fn start_with(disks_mib: &[u64], env: &[(&'static str, &str)]) -> Option<Self> {
        let dir = tempfile::Builder::new().prefix("vaultdb-disks-").tempdir().unwrap();
        let mount = |(i, mib): (usize, &u64)| SmallDisk::mount(&dir.path().join(i.to_string()), *mib as u32);
        let disks: Result<Vec<_>, _> = disks_mib.iter().enumerate().map(mount).collect();
        let disks = disks.inspect_err(|why| skip("nodes that fill their disks", why)).ok()?;
        let mut cluster = Cluster::prepare(&Plan::nodes(disks.len()));
        for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
            node.data = disk.path.join("data");
            node.env.extend(env.iter().map(|&(name, value)| (name, value.into())));
        }
        cluster.start_node(0, None);
        let join = cluster.join_flag(0);
        (1..disks.len()).for_each(|i| cluster.start_node(i, Some(&join)));
        cluster.wait_formed();
        Some(Self { cluster, disks, _dir: dir })
    }

    /// Through the first node. Returns whether it had space.
    pub fn put(&self, key: &str, seed: u64) -> bool {
        let response = self.cluster.ask(0, &Request::put(format!("/v1/kv/{key}"), value(seed)));
        assert!(matches!(response.status, 200 | 507), "{}", response.text());
        response.status == 200
    }

    /// Writes `mib` MiB under two prefixes in turn. Refusals must end by themselves.
    pub fn write(&self, mib: u64, round: u64) {
        for number in 0..mib * MIB / VALUE_BYTES as u64 {
            eventually("there is space", LIMIT, || {
                self.put(&key(number), round + number).then_some(()).ok_or_else(|| format!("value {number}"))
            });
        }
    }

    /// Writes 10 MB of names that cannot be compressed, under ten prefixes.
    pub fn write_long_names(&self, query: &str) {
        let mut dice = fastrand::Rng::with_seed(1);
        for number in 0..2_500 {
            let name: String = std::iter::repeat_with(|| dice.alphanumeric()).take(4_000).collect();
            let response =
                self.cluster.ask(0, &Request::put(format!("/v1/kv/long/{}/{name}{query}", number % 10), "v"));
            assert_eq!(response.status, 200, "{}", response.text());
        }
    }

    pub fn check(&self, node: usize, number: u64, round: u64) {
        eventually("the value is readable", LIMIT, || {
            let request = Request::get(format!("/v1/kv/{}", key(number)));
            let response = self.cluster.send(node, &request).map_err(|error| format!("{error:?}"))?;
            (response.body == value(round + number)).then_some(()).ok_or(response.status.to_string())
        });
    }

    pub fn delete(&self, prefix: &str) {
        let response = self.cluster.ask(0, &Request::delete(format!("/v1/kv?prefix={prefix}")));
        assert_eq!(response.status, 200, "{}", response.text());
    }

    pub fn compact(&self) {
        let compaction = format!(r#"{{"revision":{}}}"#, self.cluster.status(0).revision());
        assert_eq!(self.cluster.ask(0, &Request::post("/v1/compact", compaction)).status, 200);
    }

    /// Repeats a request for as long as the node lacks space for it.
    pub fn ask_until_accepted(&self, request: &Request) {
        eventually("there is space", LIMIT, || {
            let response = self.cluster.ask(0, request);
            (response.status == 200).then_some(()).ok_or_else(|| response.text())
        });
    }

    /// What the first node's RocksDB has logged since its last start.
    pub fn rocksdb_log(&self) -> String {
        std::fs::read_to_string(self.cluster.nodes[0].data.join("rocksdb/000001/LOG")).unwrap()
    }

    /// Counts the tables of the first node's RocksDB.
    pub fn tables(&self) -> usize {
        let files = std::fs::read_dir(self.cluster.nodes[0].data.join("rocksdb/000001")).unwrap();
        files.flatten().filter(|file| file.path().extension().is_some_and(|kind| kind == "sst")).count()
    }

    /// Another program takes all that is free, again and again, until the node says that it is paused.
    pub fn pause(&self, node: usize) {
        eventually("the node is paused", LIMIT, || {
            self.disks[node].leave(0);
            let (state, reason) = self.cluster.status(node).component("disk");
            (state == "failed" && reason.starts_with("paused: ")).then_some(()).ok_or(reason)
        });
    }

    pub fn assert_running(&mut self) {
        for node in &mut self.cluster.nodes {
            assert_eq!(node.exited(), None, "{}", node.log_tail());
        }
    }
}

pub fn key(number: u64) -> String {
    format!("{}/{number}", ["even", "odd"][number as usize % 2])
}

/// It cannot be compressed.
fn value(seed: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(seed).fill(&mut value);
    value
}
