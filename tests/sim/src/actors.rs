//! The actors of a simulated node, with one worker on the main thread of its process.

use std::io;
use std::path::Path;
use std::sync::Arc;

use vaultdb_actors::process_stats::{Clocks, LinuxStats, ProcessStats, SystemStats, ThreadStats};
use vaultdb_actors::{HealthOptions, NodeInfo, Options, System, WorkerHandle};
use vaultdb_consensus::identity::Member;
use vaultdb_consensus::Consensus;
use vaultdb_kv::DiskBudget;

pub struct Actors {
    pub system: System,
    pub worker: WorkerHandle,
}

impl Actors {
    /// Called inside an actix system.
    pub fn start(
        member: &Member,
        consensus: Consensus,
        disk_budget: Arc<DiskBudget>,
        time_scale: u64,
    ) -> Self {
        let Member { name, addr, .. } = member.clone();
        let info = NodeInfo { name, haddr: addr.http, raddr: addr.raft, version: env!("CARGO_PKG_VERSION") };
        let (usual, scale) = (HealthOptions::default(), time_scale as u32);
        let health = HealthOptions {
            probe_interval: usual.probe_interval * scale,
            probe_degraded: usual.probe_degraded * scale,
            probe_failed: usual.probe_failed * scale,
            ..usual
        };
        let options =
            Options { health, disk_budget, system_stats: Arc::new(FixedStats), ..Options::default() };
        let system = System::start(info, options);
        system.attach(consensus);
        Self { worker: system.handle().worker(), system }
    }
}

/// The figures of the real process differ between runs.
#[derive(Debug)]
struct FixedStats;

impl SystemStats for FixedStats {
    fn process(&self) -> io::Result<ProcessStats> {
        Ok(ProcessStats { open_files: 0, open_files_max: None, resident_bytes: 0, memory_bytes: 1 << 30 })
    }

    fn clocks(&self) -> Clocks {
        LinuxStats.clocks()
    }

    fn thread(&self, _: &Path) -> io::Result<ThreadStats> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
