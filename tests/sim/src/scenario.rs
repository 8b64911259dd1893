//! The scenarios in `tests/sim/scenarios/*.toml`.

use std::collections::BTreeMap;

use serde::Deserialize;
use vaultdb_consensus::Site;

use crate::faults::{Kind, Trial};

/// A kind of client that uses the actors of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    Transactions,
    Watches,
    Leases,
    /// Writes the same keys again and again, each time with a TTL.
    ExpiringKeys,
    Locks,
    Compactions,
    /// Asks for the revision at a time, as an undo does.
    Times,
}

/// Ranges are `[min, max]`. Each seed draws its own value.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    /// The purpose in a sentence. Printed at the start of a run.
    pub about: String,
    /// Possible numbers of nodes.
    pub nodes: Vec<usize>,
    pub clients: [u64; 2],
    /// The clients take these in turn. Without any, no actors run, and the clients read and write single keys through consensus.
    pub services: Vec<Service>,
    pub ttl_seconds: [u64; 2],
    /// Multiplies the timeouts of the nodes, the durations of faults, and the pauses and timeouts of the clients of services.
    pub time_scale: u64,
    /// Duration of the load and the faults.
    pub seconds: u64,
    /// Maximum pause between two operations of a client.
    pub client_pause_ms: u64,
    pub value_bytes: usize,
    /// Number of log entries between two snapshots.
    pub snapshot_every: u64,
    pub cache_bytes: usize,
    /// The history is compacted when it is larger than half of this.
    pub history_bytes: u64,
    /// The size of each node's volume.
    pub volume_bytes: u64,
    /// Time between the starts of two nodes.
    pub start_gap_ms: [u64; 2],
    pub fsync_us: [u64; 2],
    pub delay_us: [u64; 2],
    pub lose_one_in: u64,
    /// Maximum deviation of the nodes' clocks from the true clock.
    pub drift_ppm: u64,
    /// A leader in a later term is a violation.
    pub last_term_max: Option<u64>,
    /// Time between the beginnings of two faults.
    pub fault_pause_ms: [u64; 2],
    /// Relative frequencies.
    pub faults: BTreeMap<Kind, u64>,
    /// By node, zone after zone. With them, a voter of the highest priority must lead in the end, and stay the leader.
    pub sites: Vec<Site>,
    /// They follow the faults.
    pub trials: Vec<Trial>,
    pub dead_member_timeout_ms: Option<u64>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            about: String::new(),
            nodes: Vec::new(),
            clients: [0, 0],
            services: Vec::new(),
            ttl_seconds: [2, 4],
            time_scale: 1,
            seconds: 0,
            client_pause_ms: 200,
            value_bytes: 0,
            snapshot_every: 500,
            // Room for a few small keys only, so that runs with many clients have cache misses.
            cache_bytes: 1_500,
            // Small, so that compactions happen and the frequent snapshots stay cheap.
            history_bytes: 64 << 10,
            volume_bytes: 1 << 40,
            start_gap_ms: [0, 0],
            fsync_us: [300, 3_000],
            delay_us: [100, 2_000],
            lose_one_in: 2_000,
            drift_ppm: 200,
            last_term_max: None,
            fault_pause_ms: [0, 0],
            faults: BTreeMap::new(),
            sites: Vec::new(),
            trials: Vec::new(),
            dead_member_timeout_ms: None,
        }
    }
}

macro_rules! scenarios {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../scenarios/", $name, ".toml")))),*]
    };
}

const SCENARIOS: &[(&str, &str)] = scenarios![
    "busy",
    "chaos",
    "clocks",
    "damage",
    "expiring_keys",
    "flapping",
    "formation",
    "gray",
    "history",
    "keepalives",
    "leader_lease",
    "locks",
    "long_leases",
    "members",
    "minorities",
    "overload",
    "partitions",
    "power",
    "priorities",
    "quiet",
    "regions",
    "services",
    "slow_disks",
    "snapshots",
    "space",
    "stalls",
    "transactions",
    "unfit",
    "upgrade",
    "wiped",
    "zones",
];

pub fn names() -> impl Iterator<Item = &'static str> {
    SCENARIOS.iter().map(|(name, _)| *name)
}

impl Scenario {
    /// `name`: of a built-in scenario, or the path of a `.toml` file.
    ///
    /// # Errors
    /// If there is no such scenario, or the file is invalid.
    pub fn find(name: &str) -> Result<Scenario, String> {
        if name.ends_with(".toml") {
            let text = std::fs::read_to_string(name).map_err(|e| format!("{name}: {e}"))?;
            return toml::from_str(&text).map_err(|e| format!("{name}: {e}"));
        }
        let found = SCENARIOS.iter().find(|(known, _)| *known == name);
        let known = || names().collect::<Vec<_>>().join(", ");
        let (_, text) =
            found.ok_or_else(|| format!("unknown scenario \"{name}\"; choose from {}", known()))?;
        toml::from_str(text).map_err(|e| format!("scenario {name}: {e}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_scenarios_are_valid() {
        for name in names() {
            let scenario = Scenario::find(name).expect("valid");
            assert!(
                !scenario.about.is_empty() && !scenario.nodes.is_empty() && scenario.seconds > 0,
                "{name}"
            );
            let ranges = [
                scenario.clients,
                scenario.ttl_seconds,
                scenario.fsync_us,
                scenario.delay_us,
                scenario.fault_pause_ms,
            ];
            assert!(ranges.iter().all(|[least, greatest]| least <= greatest), "{name}");
            assert!(scenario.clients[0] >= scenario.services.len() as u64, "{name}");
            assert!(scenario.sites.is_empty() || scenario.nodes == [scenario.sites.len()], "{name}");
            assert_eq!(scenario.faults.is_empty(), scenario.fault_pause_ms == [0, 0], "{name}");
        }
        assert!(Scenario::find("none").is_err());
    }
}
