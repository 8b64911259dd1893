//! Describes a data directory that etcd has left or that `etcdutl` has restored, so that nodes can compare theirs.

use serde::{Deserialize, Serialize};
use vaultdb_kv::member::decode_node_name;
use vaultdb_kv::Revision;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdDataDir {
    pub origin: EtcdOrigin,
    /// etcd's id of the member whose directory this is.
    pub member_id: u64,
    /// The last index of etcd's log that the data contain.
    pub position: u64,
    pub revision: Revision,
    pub members: Vec<EtcdDirMember>,
    /// The term and the index of the last entry of etcd's log, if they are known. Revocations of leases may follow `position`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end: Option<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdOrigin {
    pub cluster_id: u64,
    /// The hash of data that were restored and have not run since. A restore can repeat all of etcd's ids, and resets the position.
    pub restored: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdDirMember {
    pub id: u64,
    /// The name of the node that takes its place.
    #[serde(deserialize_with = "decode_node_name")]
    pub name: String,
    pub address: String,
    pub is_learner: bool,
}

impl EtcdDataDir {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &EtcdDirMember> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Whether `newer` has all writes of these data. `--force-new-cluster` keeps etcd's ids, but a member that was forced no longer
    /// lists the others.
    pub(crate) fn precedes(&self, newer: &Self) -> bool {
        let lists =
            |data: &Self, other: &Self| data.members.iter().any(|member| member.id == other.member_id);
        let is_same = self.position == newer.position && self.revision == newer.revision;
        let is_older = self.position < newer.position && self.revision <= newer.revision;
        self.origin == newer.origin && lists(self, newer) && lists(newer, self) && (is_same || is_older)
    }

    /// A takeover does not wait for etcd's learners, so their instances are unknown. It registers this text instead.
    pub(crate) fn learner_instance(&self, member_id: u64) -> String {
        format!("etcd-{:x}-{member_id:x}", self.origin.cluster_id)
    }
}
