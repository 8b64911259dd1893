//! The versions by which nodes of different releases work together.
//!
//! One number covers everything that nodes share: messages, log entries, the state and its hash. A release supports the versions
//! of all earlier ones. The replicated state holds the *cluster version*; the leader raises it once all members support the next one.
//! Invariant: what a version adds is used only from that cluster version on, so a node can go back to the previous release until
//! then.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::failpoint;

/// What this build supports. The newest version of release 0.2.0 is 1, that of 0.3.0 is 2, that of 0.4.0 is 3, that of 0.5.0
/// is 4, that of 0.6.0 is 5, that of 0.7.0 is 6, that of 0.9.0 is 7, and that of 0.10.0 is 8. New entries, messages and formats need
/// the next version.
const OLDEST: u32 = 1;
const NEWEST: u32 = 8;
/// Every peer must support this version. So a leader raises an older cluster to it without asking, and writes wait for that. Only storage
/// and the readers of files know the versions before it.
pub const PEER_MIN: u32 = 7;

/// The first version with a history of the keys, transactions and leases.
pub const HISTORY: u32 = 2;
/// The first version in which the time of revisions follows a clock that was set back.
pub const CLOCK_JUMPS: u32 = 3;
/// The first version with which the state hash begins again if the cluster had no version before. Nodes that ran release 0.1.0
/// have hashed memberships in another encoding, each as far as it had applied the log.
pub const HASH_RESTART: u32 = 3;
/// The first version in which large values are stored apart from their keys. Snapshots carry that layout to other nodes.
pub const BLOBS: u32 = 3;
/// The first version in which the keys that a transaction deletes do not count against the limits of those that it compares.
pub const LARGE_DELETES: u32 = 3;
/// The first version with users and roles.
pub const USERS: u32 = 3;
/// The first version in which the leader's own compactions differ from those of clients.
pub const HISTORY_EXPIRY: u32 = 3;
/// The first version in which a cluster can follow another one.
pub const FOLLOWING: u32 = 3;
/// The first version in which the settings of backups and of the history are replicated.
pub const SETTINGS: u32 = 4;
/// The first version in which backups and archives have the tokens, users and roles.
pub const SAVED_CREDENTIALS: u32 = 4;
/// The first version in which writes name their author, whose rights are decided when they are applied.
pub const AUTHORS: u32 = 5;

/// The first version with quotas.
pub const QUOTAS: u32 = 5;
/// The first version in which the lease that a write creates ends with its keys.
pub const IMPLICIT_LEASES: u32 = 7;
/// The first version in which an idempotency key is remembered after its response has been discarded.
pub const DISCARDED_KEYS: u32 = 8;
/// The first version in which a cluster records whether it has begun its archive.
pub const ARCHIVE_STATE: u32 = 8;
/// The first version in which backups and segments mark implicit leases.
pub const SAVED_IMPLICIT_LEASES: u32 = 8;
/// The first version in which a standby has no limits of its own for leases, and a promotion ends none.
pub const SOURCE_LEASES: u32 = 8;
/// The first version in which the leader asks a paused member whether a snapshot would help it.
pub const SNAPSHOT_QUESTIONS: u32 = 8;
/// The first version in which tokens and roles can have the grant `monitor`.
pub const MONITORS: u32 = 8;
/// The first version in which writes can have a note, and in which keys, backups and segments keep their attribution.
pub const ATTRIBUTION: u32 = 8;
/// The first version in which a token can be replaced.
pub const REPLACED_TOKENS: u32 = 8;
/// The first version in which each session has an ID, and can be ended.
pub const SESSION_IDS: u32 = 8;

/// The cluster version of a new cluster, or one of release 0.1.0, until a leader sets it. Every release supports it.
pub const UNSET: u32 = 0;

/// The cluster versions that a node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Versions {
    pub oldest: u32,
    pub newest: u32,
}

impl Versions {
    /// With the failpoint `next-version`, this build claims to support one version more.
    pub fn of_this_build() -> Self {
        Self { oldest: OLDEST, newest: NEWEST + u32::from(failpoint::is_on("next-version")) }
    }

    pub fn support(&self, cluster_version: u32) -> bool {
        cluster_version == UNSET || (self.oldest..=self.newest).contains(&cluster_version)
    }

    /// Refuses a release that is too old to be a peer. The error says what to do.
    pub fn check_peer(&self) -> Result<(), String> {
        if self.newest >= PEER_MIN {
            return Ok(());
        }
        Err("releases before 0.9.0 cannot share a cluster with releases after it: upgrade all nodes to 0.9.0 first, \
             or stop all nodes and upgrade them together".into())
    }

    /// The newest version that all of them support. `None` if they cannot be peers.
    pub fn common(all: impl IntoIterator<Item = Versions>) -> Option<u32> {
        let both = |a: Versions, b: Versions| Versions {
            oldest: a.oldest.max(b.oldest),
            newest: a.newest.min(b.newest),
        };
        let common = all.into_iter().reduce(both)?;
        (common.oldest.max(PEER_MIN) <= common.newest).then_some(common.newest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.oldest, self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_releases_have_a_common_version() {
        let release = |oldest| Versions { oldest, newest: oldest + 1 };
        let common = |releases: &[u32]| Versions::common(releases.iter().map(|oldest| release(*oldest)));
        assert_eq!((common(&[6]), common(&[6, 7]), common(&[7, 6, 7])), (Some(7), Some(7), Some(7)));
        assert_eq!((common(&[6, 8]), common(&[6, 7, 8]), common(&[])), (None, None, None));
        assert_eq!((common(&[5, 6]), common(&[6, 7])), (None, Some(PEER_MIN)));
        let supported: Vec<u32> = (0..5).filter(|version| release(2).support(*version)).collect();
        assert_eq!(supported, [UNSET, 2, 3]);
    }
}
