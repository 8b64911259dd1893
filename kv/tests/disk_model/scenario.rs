//! The sizes and the bounds of a search, and the rules under which it runs. All sizes are in MiB.
//!
//! Most of each disk holds data that no step changes. The model plays in the rest, where a value is one unit of space. The real plan
//! has these thresholds there: a node is paused below 25 MiB and until 31.25 MiB, and tight below 100 MiB and until 125 MiB.

use vaultdb_kv::disk::DiskSettings;

pub const MIB: u64 = 1 << 20;
pub const SETTINGS: DiskSettings =
    DiskSettings { free_bytes_min: 100 * MIB, ballast_bytes: 512 * MIB, quota_bytes: None };

/// The size of the smaller disks.
pub const DISK_MIB: u64 = 2_000;
/// The size that the plan gives to the ballast.
pub const BALLAST_MIB: u64 = 50;
/// A start flushes about as much as one compaction writes.
pub const START_MIB: u64 = 25;
/// The size of the records that one delete removes.
pub const DELETED_RECORDS_MIB: u64 = 1;
/// A program that wants this much takes all space as soon as it is free.
pub const EVERYTHING_MIB: u64 = u64::MAX;

/// A node remembers at most this much of its recent room. More would only multiply the states.
pub const RECENT_ROOM_MIB_MAX: u64 = 256;

/// Each variant but the first replaces one real rule by a faulty one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    Real,
    HistoryFollowsLeader,
    TightFollowerRefusesValues,
    IgnoresValuesInFlight,
    IgnoresFollowers,
    SnapshotAfterLeaderRestart,
    RunningNodeReleasesBallast,
    FollowerAlwaysKeepsState,
    RemovesStateForAnySnapshot,
    TrustsUnmeasuredVoters,
    AdmitsValuesWithoutReports,
}

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub rules: Rules,
    /// What is free on a smaller disk before the first value.
    pub free_mib: u64,
    /// The disk of node 0 is larger by this much.
    pub extra_mib: u64,
    pub value_mib: u64,
    /// Clients put no value that would bring a store above this many, including those that only the history holds.
    pub values_max: u8,
    /// Clients wait while there are this many entries that some node has not purged.
    pub entries_max: u8,
    /// One node at a time may be down.
    pub has_crashes: bool,
    /// With this, reports are gathered in a step of their own and may time out, and a leader may lose its term at any time.
    /// Otherwise they are gathered after each step.
    pub has_stale_reports: bool,
    /// What another program may want of a disk.
    pub program_mib: u64,
    /// The number of disks on which such a program runs at one time.
    pub programs_max: usize,
    /// With this, a node forgets its recent room at once, which only lets the leader compact sooner. Without it, the node remembers
    /// until a minute passes, and none passes while programs run on a majority.
    pub has_long_shortages: bool,
}

impl Scenario {
    /// Two values make these disks tight, and five would leave no space for a delete.
    pub const NEARLY_FULL: Self = Self {
        rules: Rules::Real,
        free_mib: 148,
        extra_mib: 0,
        value_mib: 24,
        values_max: 5,
        entries_max: 2,
        has_crashes: true,
        has_stale_reports: false,
        program_mib: 0,
        programs_max: 0,
        has_long_shortages: true,
    };

    /// Only another program can fill these disks, and a snapshot fits beside the state.
    pub const ROOMY: Self = Self { free_mib: 1_400, values_max: 1, ..Self::NEARLY_FULL };

    pub const fn with_stale_reports(self) -> Self {
        Self { has_stale_reports: true, has_crashes: false, ..self }
    }

    /// The data that no step changes. A snapshot contains it.
    pub fn fixed_mib(&self) -> u64 {
        DISK_MIB - BALLAST_MIB - self.free_mib
    }
}
