//! One node and its disk. Its plan is always current, because a burst of writes makes a real node measure at once.
//!
//! A value takes one unit in the log until it is purged, and one in the store once it is applied. Other entries take no space.

use vaultdb_kv::disk::{ballast_at_start, plan, DiskPlan, DiskState, Measurements, StoreSpace, Volume};

use crate::leader::Account;
use crate::log::{Log, Store, ORIGIN};
use crate::scenario::{
    Rules, Scenario, BALLAST_MIB, DISK_MIB, MIB, RECENT_ROOM_MIB_MAX, SETTINGS, START_MIB,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Node {
    pub is_larger: bool,
    pub is_running: bool,
    pub has_program: bool,
    /// Its log has the entries after this index.
    pub purged: u8,
    pub last: u8,
    /// It has applied the committed entries of its log.
    pub store: Store,
    pub state: DiskState,
    pub ballast_mib: u8,
    pub recent_room_mib: u16,
    /// It has refused a snapshot for lack of space.
    pub lacks_snapshot: bool,
    /// A start has spent its ballast, and it has not been open since. No rule reads this.
    pub has_started_full: bool,
    /// Only [`Rules::SnapshotAfterLeaderRestart`] sets this.
    pub skips_log_for_full_followers: bool,
    /// What the leader knows of it.
    pub account: Account,
}

impl Node {
    pub fn new(is_larger: bool) -> Self {
        Self {
            is_larger,
            is_running: true,
            has_program: false,
            purged: ORIGIN,
            last: ORIGIN,
            store: Store::default(),
            state: DiskState::Open,
            ballast_mib: BALLAST_MIB as u8,
            recent_room_mib: 0,
            lacks_snapshot: false,
            has_started_full: false,
            skips_log_for_full_followers: false,
            account: Account::default(),
        }
    }

    pub fn store_bytes(&self, scenario: &Scenario) -> u64 {
        (scenario.fixed_mib() + self.store.values() as u64 * scenario.value_mib) * MIB
    }

    pub fn volume(&self, scenario: &Scenario, log: Log) -> Volume {
        let total_bytes = (DISK_MIB + if self.is_larger { scenario.extra_mib } else { 0 }) * MIB;
        let ballast_bytes = self.ballast_mib as u64 * MIB;
        let log_bytes = log.range(self.purged, self.last).puts() as u64 * scenario.value_mib * MIB;
        let program_bytes = if self.has_program { scenario.program_mib.saturating_mul(MIB) } else { 0 };
        let own_bytes = self.store_bytes(scenario) + log_bytes + ballast_bytes;
        let free_bytes = total_bytes.saturating_sub(own_bytes).saturating_sub(program_bytes);
        Volume { total_bytes, free_bytes, free_inodes: None, ballast_bytes }
    }

    pub fn plan(&self, scenario: &Scenario, log: Log) -> DiskPlan {
        self.plan_for(scenario, self.volume(scenario, log))
    }

    /// The store asks for no headroom, so the reserve alone must cover what happens here.
    pub fn plan_for(&self, scenario: &Scenario, volume: Volume) -> DiskPlan {
        let measured = Measurements {
            volume,
            store: StoreSpace { bytes: self.store_bytes(scenario), ..StoreSpace::default() },
            lease_bytes: 0,
            has_waiting_write: false,
            snapshot_missing_bytes: self.lacks_snapshot as u64,
            recent_room_bytes: self.recent_room_mib as u64 * MIB,
            state: self.state,
        };
        plan(&SETTINGS, &measured)
    }

    /// Follows `DiskBudget::measure`, and resizes the ballast.
    pub fn measure(&mut self, scenario: &Scenario, log: Log) {
        if !self.is_running {
            return;
        }
        let plan = self.plan(scenario, log);
        self.state = plan.state;
        self.has_started_full &= !plan.is_open();
        let room_mib = (plan.room_bytes / MIB).min(RECENT_ROOM_MIB_MAX);
        self.recent_room_mib =
            if scenario.has_long_shortages { 0 } else { self.recent_room_mib.max(room_mib as u16) };

        let releases = scenario.rules == Rules::RunningNodeReleasesBallast && plan.free_bytes == 0;
        self.ballast_mib = if releases { 0 } else { (plan.ballast_bytes / MIB) as u8 };
    }

    pub fn crash(&mut self) {
        self.is_running = false;
        self.state = DiskState::Open;
        self.recent_room_mib = 0;
        self.lacks_snapshot = false;
    }

    /// Returns `None` if the start must wait. It is quicker than the other program, so it gets what it releases.
    pub fn started(mut self, scenario: &Scenario, log: Log) -> Option<Self> {
        let volume = self.volume(scenario, log);
        let kept_bytes = ballast_at_start(&SETTINGS, volume);
        if volume.free_bytes + volume.ballast_bytes - kept_bytes < START_MIB * MIB {
            return None;
        }
        self.is_running = true;
        self.skips_log_for_full_followers = scenario.rules == Rules::SnapshotAfterLeaderRestart;
        self.ballast_mib = (kept_bytes / MIB) as u8;
        self.has_started_full |= kept_bytes < volume.ballast_bytes;
        // A node that starts on a full disk begins its minute now.
        if !self.plan(scenario, log).is_open() {
            self.recent_room_mib = RECENT_ROOM_MIB_MAX as u16;
        }
        Some(self)
    }

    /// Packs all fields into 63 bits.
    pub fn key(&self) -> u64 {
        self.is_larger as u64
            | (self.is_running as u64) << 1
            | (self.has_program as u64) << 2
            | (self.lacks_snapshot as u64) << 3
            | (self.has_started_full as u64) << 4
            | (self.state as u64) << 5
            | (self.purged as u64) << 7
            | (self.last as u64) << 11
            | (self.store.live as u64) << 15
            | (self.store.deleted as u64) << 18
            | (self.ballast_mib as u64) << 21
            | (self.recent_room_mib as u64) << 27
            | (self.skips_log_for_full_followers as u64) << 36
            | self.account.key() << 37
    }
}
