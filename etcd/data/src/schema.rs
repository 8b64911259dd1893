//! The buckets and records that etcd 3.4 to 3.7 keep in bbolt, as `server/storage/schema` of etcd defines them. Numbers in keys
//! and values are big-endian.

use bytes::{Buf, Bytes};
use prost::Message;
use vaultdb_kv::Revision;

use crate::error::{damaged, quoted, Result};

/// Every change of a key since the last compaction, and the last one before it. Maps a [`Position`] to a [`KeyValue`].
pub(crate) const KEYS: &str = "key";
/// Maps the id to a [`StoredLease`].
pub(crate) const LEASES: &str = "lease";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
/// The members, whose values are JSON.
pub(crate) const MEMBERS: &str = "members";
/// Each key is an [`Alarm`].
pub(crate) const ALARMS: &str = "alarm";
/// The buckets that describe the cluster. A restore fills them, or leaves them empty.
pub(crate) const OF_THE_CLUSTER: [&str; 4] = [MEMBERS, "members_removed", "cluster", ALARMS];

pub(crate) const META: &str = "meta";
/// The index of the last log entry that the file contains.
pub(crate) const CONSISTENT_INDEX: &str = "consistent_index";
pub(crate) const TERM: &str = "term";
pub(crate) const VOTERS: &str = "confState";
/// A version such as `3.6.0`. Earlier releases of etcd store none.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";
/// The last finished and the last scheduled compaction. Each is a [`Position`].
pub(crate) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];

pub(crate) const AUTH: &str = "auth";
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
pub(crate) const AUTH_REVISION: &str = "authRevision";

/// The position of a change in the history.
pub(crate) struct Position {
    pub(crate) revision: Revision,
    /// Counts the changes of the revision.
    pub(crate) index: u64,
    pub(crate) is_delete: bool,
}

impl Position {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        match bytes.split_at_checked(8 + 1 + 8) {
            // The revision is signed, and must not be negative.
            Some((mut numbers, mark @ (b"" | b"t"))) if numbers[0] < 0x80 && numbers[8] == b'_' => {
                let revision = numbers.get_u64();
                let _separator = numbers.get_u8();
                let index = numbers.get_u64();
                Ok(Self { revision, index, is_delete: !mark.is_empty() })
            }
            _ => Err(damaged(format!("{} is not a revision", quoted(bytes)))),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(8 + 1 + 8 + 1);
        bytes.extend(self.revision.to_be_bytes());
        bytes.push(b'_');
        bytes.extend(self.index.to_be_bytes());
        if self.is_delete {
            bytes.push(b't');
        }
        bytes
    }
}

/// etcd's message `mvccpb.KeyValue`. For a delete, it has only the key.
#[derive(Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) created: Revision,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: Revision,
    #[prost(uint64, tag = "4")]
    pub(crate) version: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
    #[prost(int64, tag = "6")]
    pub(crate) lease: i64,
}

/// `leasepb.Lease`.
#[derive(Message)]
pub(crate) struct StoredLease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_s: i64,
    /// This is 0 unless etcd saves checkpoints of leases.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_s: i64,
}

/// `etcdserverpb.AlarmMember`.
#[derive(Message)]
pub(crate) struct Alarm {
    #[prost(uint64, tag = "1")]
    pub(crate) member_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) kind: u64,
}

pub(crate) const ALARM_CORRUPT: u64 = 2;

pub(crate) fn decode<M: Message + Default>(what: &str, bytes: impl Buf) -> Result<M> {
    M::decode(bytes).map_err(|_| damaged(format!("{what} is malformed")))
}
