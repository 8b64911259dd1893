//! Options of the Raft log on disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use vaultdb_kv::{DiskBudget, Faults};

use super::sector::SECTOR_BYTES;

/// The largest segment. Offsets within a segment must fit into 32 bits.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
const SEGMENT_BYTES_MIN: u64 = 16 << 10;

#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The size of one file of the log, at most 1 GiB. Files are created in advance and deleted as a whole, so larger ones cost more at
    /// once and keep purged entries longer.
    pub segment_bytes: usize,
    /// The size of the decoded entries that are kept in memory, besides those that are not durable yet.
    pub cache_bytes: usize,
    /// Further appends wait once the queued ones have this size.
    pub queue_bytes_max: usize,
    /// If an append waits longer than this for the queue, the log fails for good.
    pub queue_wait_max: Duration,
    /// The disk faults that tests inject.
    pub faults: Arc<Faults>,
    /// The budget of the disk, which makes segments smaller while the disk is nearly full.
    pub disk: Arc<DiskBudget>,
    /// The owner distinguishes this log from earlier ones in the same directory. Without it, the end mark is neither checked nor written.
    pub owner: Option<String>,
    /// A directory on another disk, to which a member moves its log.
    pub place: Option<PathBuf>,
}

impl LogOptions {
    pub(super) fn segment_sectors(&self) -> u64 {
        let bytes_max = self.disk.plan().segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        bytes_max.min(self.segment_bytes as u64).div_ceil(SECTOR_BYTES as u64)
    }
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: vaultdb_kv::limits::WAL_SEGMENT_BYTES_DEFAULT,
            cache_bytes: 32 << 20,
            queue_bytes_max: 48 << 20,
            queue_wait_max: Duration::from_secs(10),
            faults: Arc::default(),
            disk: Arc::default(),
            owner: None,
            place: None,
        }
    }
}
