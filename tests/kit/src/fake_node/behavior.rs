//! What a test can make a fake node do.

use std::collections::{HashMap, VecDeque};

use vaultdb_actors::replica::DiskWait;
use vaultdb_actors::{ClusterStatus, Divergence, IntegrityStatus, ProposeError, StoreStats};
use vaultdb_kv::{AdminError, Key, NodeId, ReadError};

/// What happens to a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reaction {
    Commit,
    Refuse(ProposeError),
    /// Answered as unknown at the deadline.
    Hang,
    /// Committed, but answered as unknown.
    LoseAnswer,
    /// The leader has applied each command as the next revision, but this node has not.
    CommitOnLeader,
}

/// A batch that reached consensus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentBatch {
    /// The leader that it was forwarded to; `None` if it was proposed on this node.
    pub leader: Option<NodeId>,
    pub commands: usize,
}

/// Set by the test.
#[derive(Debug, Clone, Default)]
pub struct Behavior {
    /// By the leader that a batch is forwarded to; otherwise batches are committed.
    pub reactions: HashMap<Option<NodeId>, Reaction>,
    /// No key can be read from memory.
    pub needs_disk: bool,
    pub store_fails: bool,
    /// Reads that need the disk hang.
    pub store_hangs: bool,
    /// Pages of listings hang.
    pub pages_hang: bool,
    /// The leader does not confirm reads.
    pub reads_hang: bool,
    /// Known tokens are accepted without a question to the leader.
    pub trusts_tokens: bool,
    pub peer_unreachable: bool,
    pub peer_silent_ms: u64,
    pub peer_lag_entries: u64,
    pub leads_without_quorum: bool,
    /// Committed entries that are not applied.
    pub apply_lag: u64,
    /// An entry is applied between two calls of `status`.
    pub applies: bool,
    /// A peer takes over leadership when asked.
    pub peer_takes_over: bool,
    pub disk_wait: DiskWait,
    pub integrity: IntegrityStatus,
    pub diverged: Vec<Divergence>,
    /// Replaces the status that follows from the fields above.
    pub cluster: Option<ClusterStatus>,
    /// All but the revision.
    pub store: StoreStats,
    /// HTTP address of every member. Empty by default.
    pub http_address: String,
    /// The next reads that need the leader's confirmation fail with these errors.
    pub read_errors: VecDeque<ReadError>,
    /// The next changes of the membership or of the leader fail with these errors.
    pub admin_errors: VecDeque<AdminError>,
    /// Reading this key panics.
    pub panics_at: Option<Key>,
    /// The next question for the leader panics.
    pub leadership_panics: bool,
    /// The time of the next revisions, instead of the real one.
    pub clock_ms: Option<u64>,
}
