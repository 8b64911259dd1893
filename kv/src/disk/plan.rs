//! The one function that divides a node's disk. It reads no clock and no file. All sizes are in bytes.
//!
//! The free space has four layers. A node whose disk fills up loses them from the top:
//!
//! | layer    | is for                                             | without it, the node is |
//! |----------|----------------------------------------------------|-------------------------|
//! | room     | new values                                         | tight                   |
//! | headroom | the next flushes and compactions                   | tight                   |
//! | reserve  | values in flight, deletes, and the end of leases   | tight                   |
//! | floor    | votes, and the cleanup that needs no further entry | paused                  |
//!
//! Data that a node could do without gets a fraction of what is still free, not of the disk. Each such share therefore shrinks as the
//! others grow, and together they never take the last of it.

use serde::{Deserialize, Serialize};

/// With smaller shares, a node on a full disk would do little else than free them.
pub const SHARE_BYTES_MIN: u64 = 2 << 20;

/// A byte of a write is stored in the log, in the file to which it is flushed, and in the compacted file.
const COPIES_PER_WRITE: u64 = 3;
/// A deleted key gets a tombstone and an event, which contains the tombstone and the old record.
const RECORDS_PER_DELETE: u64 = 3;
/// The cleanup and the compaction may each write as much again as a delete, before they free anything.
const COPIES_PER_DELETE: u64 = 3;

/// The reserve is at most the disk divided by this, so that a small disk can be used at all.
const DISK_PER_RESERVE: u64 = 20;
/// The floor is the last quarter of the reserve.
const RESERVE_PER_FLOOR: u64 = 4;
/// A state ends only when a quarter of the reserve, or of the floor, is free in addition. So it does not flap.
const HYSTERESIS_DIVISOR: u64 = 4;
/// With fewer inodes, a flush or a snapshot may be unable to create its files.
const FREE_INODES_MIN: u64 = 64;

/// A compaction needs space for its result before it frees any, so its input is at most the disk divided by this.
const DISK_PER_COMPACTION: u64 = 80;
const COMPACTION_BYTES_MIN: u64 = 1 << 20;
/// Freeing the space of old values takes many compactions of this size. Those of new writes run between them.
const COMPACTION_BYTES_MAX: u64 = 256 << 20;

/// The ballast grows with the store from this size on.
const BALLAST_BYTES_MIN: u64 = 32 << 20;
/// The ballast shrinks once it is this many times as large as the store.
const BALLAST_PER_STORE_MAX: u64 = 4;
/// The ballast and the space for deleting many small keys take at most this many times the ballast. Larger deletes go in batches.
const RECOVERY_PER_BALLAST_MAX: u64 = 4;

/// A start on a full disk leaves the ballast divided by this for the starts after it. Another program may take all that it releases.
const BALLAST_PER_KEPT: u64 = 4;

/// Besides a snapshot, the log and the installation need its size divided by this, within the next two limits.
const SNAPSHOT_PER_MARGIN: u64 = 100;
const SNAPSHOT_MARGIN_BYTES_MIN: u64 = 1 << 20;
const SNAPSHOT_MARGIN_BYTES_MAX: u64 = 64 << 20;

/// What the operator has set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSettings {
    /// The largest reserve. With 0, the node has no reserve and no ballast, and takes values until a write fails.
    pub free_bytes_min: u64,
    /// The limit for the ballast and the space that is kept for deletes and leases.
    pub ballast_bytes: u64,
    /// The node is tight while its store is larger.
    pub quota_bytes: Option<u64>,
}

/// What the file system of the data directory reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Volume {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// This is `None` if the file system has no limit.
    pub free_inodes: Option<u64>,
    /// The present size of the ballast file, or 0.
    pub ballast_bytes: u64,
}

/// What the store has on disk. All fields are 0 until it is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreSpace {
    /// This includes what waits in memory to be flushed.
    pub bytes: u64,
    /// The part that holds the records of keys. Deleting a key takes space in proportion to its record.
    pub record_bytes: u64,
    /// What its flushes and compactions may take in addition, before they free anything.
    pub headroom_bytes: u64,
    /// The last log index that these figures include. Later entries may be applied, but still wait in a buffer.
    pub applied_index: Option<u64>,
}

/// Everything that a plan depends on, besides the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Measurements {
    pub volume: Volume,
    pub store: StoreSpace,
    /// What the end of all leases may write before it frees anything.
    pub lease_bytes: u64,
    /// A write has found no space, inode or quota, and is being repeated.
    pub has_waiting_write: bool,
    /// What the node lacks for the snapshot that the leader offers, or 0.
    pub snapshot_missing_bytes: u64,
    /// The most room that the node has had in the last minute, less what it has written since then.
    pub recent_room_bytes: u64,
    /// The state in the previous plan.
    pub state: DiskState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum DiskState {
    /// The node has room for values.
    #[default]
    Open,
    /// The node stores every entry, but does not count when the leader admits a value.
    Tight,
    /// The node stores no entry.
    Paused,
}

impl DiskState {
    pub const ALL: [Self; 3] = [Self::Open, Self::Tight, Self::Paused];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Tight => "tight",
            Self::Paused => "paused",
        }
    }
}

/// The reason why a node is not open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    NoRoom,
    OverQuota { quota_bytes: u64 },
    NoReserve,
    NoInodes,
    WriteWaits,
    SnapshotTooLarge { missing_bytes: u64 },
}

/// The state of a node's disk, and the most that each use may take of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskPlan {
    pub state: DiskState,
    /// This is `None` while the node is open.
    pub cause: Option<Cause>,
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The free space at which a node that is not open opens again.
    pub open_at_bytes: u64,
    /// The free space at which a paused node stores entries again.
    pub resume_at_bytes: u64,
    /// What may still be used before the node is tight.
    pub room_bytes: u64,
    /// Whether the store would fit into the room a second time. A snapshot may then keep its files, and a cleanup may wait.
    pub has_room_for_copy: bool,

    /// The size that the ballast file should have.
    pub ballast_bytes: u64,
    /// The [`write_cost`] of the values that a leader may admit. This is 0 unless the node is open.
    pub value_bytes: u64,
    /// The [`delete_cost`] of the deletes that a leader may admit until their space is freed.
    pub delete_bytes: u64,
    /// The [`write_cost`] of the entries that a follower takes until the next measurement.
    pub entry_bytes: u64,
    /// The limit that replaces `entry_bytes` while the node is freeing space. The compactions that do this need the headroom.
    pub entry_bytes_while_freeing: u64,
    /// The share of the readable history.
    pub history_bytes: u64,
    /// The share of removed data whose space is not freed yet.
    pub garbage_bytes: u64,
    /// The share of replaced files that a scrub still reads.
    pub scrub_bytes: u64,
    /// The share of the temporary files of an etcd snapshot.
    pub scratch_bytes: u64,
    /// The share of the log after the last snapshot. The log that is kept from before it may take as much again.
    pub log_bytes: u64,
    /// The share of the log that is kept for a member that catches up.
    pub catch_up_bytes: u64,
    /// The largest size of a new file of the log.
    pub segment_bytes: u64,
    /// The largest input of one compaction of the store.
    pub compaction_bytes: u64,
}

impl DiskPlan {
    /// The plan of a node that has no disk, or has not measured it yet.
    pub const UNLIMITED: Self = Self {
        state: DiskState::Open,
        cause: None,
        total_bytes: u64::MAX,
        free_bytes: u64::MAX,
        open_at_bytes: 0,
        resume_at_bytes: 0,
        room_bytes: u64::MAX,
        has_room_for_copy: true,
        ballast_bytes: 0,
        value_bytes: u64::MAX,
        delete_bytes: u64::MAX,
        entry_bytes: u64::MAX,
        entry_bytes_while_freeing: u64::MAX,
        history_bytes: u64::MAX,
        garbage_bytes: u64::MAX,
        scrub_bytes: u64::MAX,
        scratch_bytes: u64::MAX,
        log_bytes: u64::MAX,
        catch_up_bytes: u64::MAX,
        segment_bytes: u64::MAX,
        compaction_bytes: COMPACTION_BYTES_MAX,
    };

    pub fn is_open(&self) -> bool {
        self.state == DiskState::Open
    }

    /// Decides where a follower puts a snapshot. It passes current figures, because it has just freed what it could.
    pub fn room_for_snapshot(&self, snapshot_bytes: u64, free_bytes: u64, state_bytes: u64) -> SnapshotRoom {
        let cost = snapshot_cost(snapshot_bytes);
        if cost <= free_bytes {
            return SnapshotRoom::BesideState;
        }
        // A node that would still be paused afterwards gains nothing for its copy of the data.
        let missing_in_place =
            cost.saturating_add(self.resume_at_bytes).saturating_sub(free_bytes + state_bytes);
        let missing_beside = cost - free_bytes;
        match missing_in_place {
            0 => SnapshotRoom::InPlaceOfState,
            _ => SnapshotRoom::Missing { bytes: missing_in_place.min(missing_beside) },
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotRoom {
    BesideState,
    InPlaceOfState,
    Missing { bytes: u64 },
}

/// Returns the space that the reception of a snapshot of this size needs.
pub fn snapshot_cost(bytes: u64) -> u64 {
    let margin = (bytes / SNAPSHOT_PER_MARGIN).clamp(SNAPSHOT_MARGIN_BYTES_MIN, SNAPSHOT_MARGIN_BYTES_MAX);
    bytes.saturating_add(margin)
}

/// Returns the most that log entries of this size take on the disk at one time.
pub fn write_cost(entry_bytes: u64) -> u64 {
    entry_bytes.saturating_mul(COPIES_PER_WRITE)
}

/// Returns the most that the deletion of records of this size takes on the disk before it frees any space.
pub fn delete_cost(record_bytes: u64) -> u64 {
    record_bytes.saturating_mul(RECORDS_PER_DELETE * COPIES_PER_DELETE)
}

pub fn plan(settings: &DiskSettings, measured: &Measurements) -> DiskPlan {
    let Volume { total_bytes, free_bytes, .. } = measured.volume;
    let layers = Layers::new(settings, measured);
    let cause = cause(settings, measured, &layers);
    let state = match cause {
        None => DiskState::Open,
        Some(Cause::NoRoom | Cause::OverQuota { .. }) => DiskState::Tight,
        Some(Cause::NoReserve | Cause::NoInodes | Cause::WriteWaits | Cause::SnapshotTooLarge { .. }) => {
            DiskState::Paused
        }
    };
    let is_open = state == DiskState::Open;
    let room_bytes = if is_open { free_bytes - layers.tight_below } else { 0 };

    let history_room = match cause {
        // A paused node could not store the entry that discards history, so it counts like a node that is down.
        _ if state == DiskState::Paused => u64::MAX,
        // Only the node's own data exceeds a quota.
        Some(Cause::OverQuota { .. }) => 0,
        // Another program may return what it has taken, so the history outlasts a shortage for a minute.
        _ => room_bytes.max(measured.recent_room_bytes),
    };
    // The last values may reach into the reserve. Most of their cost is free again after the next compaction.
    let value_bytes = if layers.reserve == 0 { u64::MAX } else { room_bytes + layers.reserve / 2 };
    // The snapshot will replace the log, so the log makes way for it.
    let log_space = if measured.snapshot_missing_bytes > 0 { 0 } else { free_bytes };
    let entry_bytes = if state == DiskState::Paused { 0 } else { free_bytes - layers.floor };

    DiskPlan {
        state,
        cause,
        total_bytes,
        free_bytes,
        open_at_bytes: layers.open_at,
        resume_at_bytes: layers.resume_at,
        room_bytes,
        has_room_for_copy: measured.store.bytes < room_bytes,
        // The ballast grows only into the room. A running node never releases it, because another program would take it at once.
        ballast_bytes: if is_open {
            layers.ballast
        } else {
            layers.ballast.min(measured.volume.ballast_bytes)
        },
        value_bytes: if is_open { value_bytes } else { 0 },
        // Deletes stop above the floor, so that the entry that compacts their history is still stored.
        delete_bytes: entry_bytes.saturating_sub(layers.floor / 2),
        entry_bytes,
        entry_bytes_while_freeing: entry_bytes.saturating_sub(measured.store.headroom_bytes),
        history_bytes: SHARE_BYTES_MIN.max(history_room / 2),
        garbage_bytes: SHARE_BYTES_MIN.max(room_bytes / 2),
        scrub_bytes: room_bytes / 2,
        // Operators take a snapshot before they mend a store that has no room.
        scratch_bytes: if is_open { room_bytes / 2 } else { entry_bytes / 2 },
        log_bytes: SHARE_BYTES_MIN.max(log_space / 16),
        catch_up_bytes: SHARE_BYTES_MIN.max(log_space / 4),
        segment_bytes: free_bytes / 32,
        compaction_bytes: (total_bytes / DISK_PER_COMPACTION)
            .clamp(COMPACTION_BYTES_MIN, COMPACTION_BYTES_MAX),
    }
}

/// Returns the size of the ballast for a start. Only a start releases it, and only if it would find the reserve gone.
pub fn ballast_at_start(settings: &DiskSettings, volume: Volume) -> u64 {
    let layers = Layers::new(settings, &Measurements { volume, ..Measurements::default() });
    if volume.free_bytes < layers.resume_at {
        return volume.ballast_bytes / BALLAST_PER_KEPT;
    }
    volume.ballast_bytes
}

/// Estimates generously what must be free beside a new store, on a disk of this size, for the node to be open.
pub fn spare_bytes(settings: &DiskSettings, total_bytes: u64) -> u64 {
    let volume = Volume { total_bytes, ..Volume::default() };
    let store = StoreSpace { bytes: total_bytes, record_bytes: total_bytes, ..StoreSpace::default() };
    let layers = Layers::new(settings, &Measurements { volume, store, ..Measurements::default() });
    // The first compactions take about as much as the reserve.
    layers.open_at + layers.reserve
}

/// The amounts of free space at which the state changes.
struct Layers {
    reserve: u64,
    floor: u64,
    resume_at: u64,
    tight_below: u64,
    open_at: u64,
    /// The full size of the ballast. What the file lacks of it counts as used.
    ballast: u64,
}

impl Layers {
    fn new(settings: &DiskSettings, measured: &Measurements) -> Self {
        let Measurements { volume, store, lease_bytes, .. } = *measured;
        let reserve = settings.free_bytes_min.min(volume.total_bytes / DISK_PER_RESERVE);
        if reserve == 0 {
            return Self { reserve, floor: 0, resume_at: 0, tight_below: 0, open_at: 0, ballast: 0 };
        }

        // A start flushes the entries that it applies again, which takes about as much as a compaction.
        let ballast_max = (reserve / 2).max(volume.total_bytes / DISK_PER_COMPACTION);
        let ballast = ballast_for_store(volume.ballast_bytes, store.bytes).min(ballast_max);
        let ballast = ballast.min(settings.ballast_bytes);

        // The end of a lease cannot be refused, so its space is kept in full, beside the ballast.
        let with_leases = ballast + lease_bytes;
        // A delete can be refused, so its space has a limit.
        let with_deletes =
            delete_cost(store.record_bytes).min(store.bytes).min(RECOVERY_PER_BALLAST_MAX * ballast);
        let recovery = with_leases.max(with_deletes).min(settings.ballast_bytes);

        // The ballast file already holds a part of the space for recovery.
        let tight_below = reserve + store.headroom_bytes + recovery - volume.ballast_bytes.min(ballast);
        let floor = reserve / RESERVE_PER_FLOOR;
        Self {
            reserve,
            floor,
            resume_at: floor + floor / HYSTERESIS_DIVISOR,
            tight_below,
            open_at: tight_below + reserve / HYSTERESIS_DIVISOR,
            ballast,
        }
    }
}

/// The ballast follows the store in large steps, so that its file is seldom resized.
fn ballast_for_store(file_bytes: u64, store_bytes: u64) -> u64 {
    let is_store_open = store_bytes > 0;
    let fits_store = (store_bytes..BALLAST_PER_STORE_MAX * store_bytes).contains(&file_bytes);
    let bytes = if fits_store || !is_store_open { file_bytes } else { store_bytes.next_power_of_two() };
    bytes.max(BALLAST_BYTES_MIN)
}

/// Returns the most severe reason for which the node is not open.
fn cause(settings: &DiskSettings, measured: &Measurements, layers: &Layers) -> Option<Cause> {
    let Volume { free_bytes, free_inodes, .. } = measured.volume;
    let (paused_below, tight_below) = match measured.state {
        DiskState::Open => (layers.floor, layers.tight_below),
        DiskState::Tight => (layers.floor, layers.open_at),
        DiskState::Paused => (layers.resume_at, layers.open_at),
    };
    if measured.snapshot_missing_bytes > 0 {
        Some(Cause::SnapshotTooLarge { missing_bytes: measured.snapshot_missing_bytes })
    } else if free_bytes < paused_below {
        Some(Cause::NoReserve)
    } else if layers.reserve > 0 && free_inodes.is_some_and(|inodes| inodes < FREE_INODES_MIN) {
        Some(Cause::NoInodes)
    } else if measured.has_waiting_write {
        Some(Cause::WriteWaits)
    } else if free_bytes < tight_below {
        Some(Cause::NoRoom)
    } else {
        let exceeded = settings.quota_bytes.filter(|quota| measured.store.bytes > *quota);
        exceeded.map(|quota_bytes| Cause::OverQuota { quota_bytes })
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
