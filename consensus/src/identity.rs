//! Who a node is (`<data-dir>/identity.json`), and who founded its cluster.
//!
//! The cluster allots node ids and never reuses one. Each new data directory draws a random `instance`, so a node that
//! lost its disk is recognised as a new one and gets a new id under its old name.

use std::path::Path;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use vaultdb_kv::backup::descendant_id;
use vaultdb_kv::member::{decode_instance, decode_member_addr, decode_node_name};
use vaultdb_kv::{unix_ms, MemberAddr, NodeId, Versions};
use vaultdb_storage::{StorageError, VersionedFile};

use crate::cluster_id;
use crate::etcd_data_dir::EtcdDataDir;

pub(crate) const FILE: VersionedFile = VersionedFile { name: "identity.json", format: 1 };
pub const FIRST_NODE_ID: NodeId = 1;

/// This node as a member of its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub cluster_id: String,
    pub id: NodeId,
    pub name: String,
    pub instance: String,
    pub addr: MemberAddr,
}

impl Member {
    /// A node that created its cluster alone is its only founder; `founders` is then empty.
    pub fn founders_or_self(&self, founders: &[InitialVoter]) -> Vec<InitialVoter> {
        if !founders.is_empty() {
            return founders.to_owned();
        }
        let Member { id, name, instance, addr, .. } = self.clone();
        vec![InitialVoter { id, name, instance, addr }]
    }
}

/// A node that belongs to no cluster yet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Newcomer {
    #[serde(deserialize_with = "decode_node_name")]
    pub name: String,
    #[serde(deserialize_with = "decode_instance")]
    pub instance: String,
    #[serde(deserialize_with = "decode_member_addr")]
    pub addr: MemberAddr,
    /// What it supports.
    pub versions: Versions,
    /// It was told to restore a backup if all nodes are new.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restores: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign: Option<EtcdDataDir>,
    /// The cluster of which it has an intact state, although it cannot run as a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holds_state_of: Option<String>,
}

impl Newcomer {
    /// Whether a cluster that it proposes begins with data.
    pub fn has_data(&self) -> bool {
        self.restores || self.foreign.is_some()
    }
}

/// One of the first voters of a cluster that several nodes formed together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialVoter {
    pub id: NodeId,
    #[serde(deserialize_with = "decode_node_name")]
    pub name: String,
    #[serde(deserialize_with = "decode_instance")]
    pub instance: String,
    #[serde(deserialize_with = "decode_member_addr")]
    pub addr: MemberAddr,
}

/// A proposal of one node to form a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Drawn anew for each proposal.
    #[serde(deserialize_with = "decode_instance")]
    pub cluster_id: String,
    /// Sorted by name; ids count from 1.
    #[serde(deserialize_with = "decode_founders")]
    pub founders: Vec<InitialVoter>,
}

fn decode_founders<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<InitialVoter>, D::Error> {
    let founders = Vec::<InitialVoter>::deserialize(deserializer)?;
    let are_numbered = (FIRST_NODE_ID..).zip(&founders).all(|(id, founder)| founder.id == id);
    match are_numbered && founders.is_sorted_by(|a, b| a.name < b.name) {
        true => Ok(founders),
        false => Err(D::Error::custom("the initial voters are not numbered in the order of their names")),
    }
}

impl Plan {
    /// `nodes` must be sorted by name.
    pub fn new(nodes: &[Newcomer]) -> Self {
        let founder = |(id, node): (NodeId, &Newcomer)| InitialVoter {
            id,
            name: node.name.clone(),
            instance: node.instance.clone(),
            addr: node.addr.clone(),
        };
        let cluster_id = cluster_id::mark_founded(&cluster_id::draw(unix_ms()));
        Plan { cluster_id, founders: (1..).zip(nodes).map(founder).collect() }
    }

    pub fn is_of(&self, nodes: &[Newcomer]) -> bool {
        let same = |(founder, node): (&InitialVoter, &Newcomer)| {
            founder.instance == node.instance
                && founder.name == node.name
                && founder.addr.raft == node.addr.raft
        };
        self.founders.len() == nodes.len() && self.founders.iter().zip(nodes).all(same)
    }

    pub fn id_of(&self, instance: &str) -> Option<NodeId> {
        self.founders.iter().find(|founder| founder.instance == instance).map(|founder| founder.id)
    }
}

/// The content of the file. `cluster_id` and `node_id` are `None` until the node has joined a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    pub cluster_id: Option<String>,
    pub node_id: Option<NodeId>,
    pub name: String,
    pub instance: String,
    /// This node created the cluster, alone or with the `founders`.
    pub bootstrap: bool,
    /// The former cluster, while `vaultdb recover` turns this node into the first of a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovering_from: Option<String>,
    /// The first voters of a cluster that several nodes formed together, this one among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub founders: Vec<InitialVoter>,
    /// The log and the state are those of an unused cluster that this node has given up. The next start removes them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_abandoned_data: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the data directory belongs to node \"{found}\", not to \"{asked}\". If this is the own directory of {found}, and not a copy, give -id {found}. A new node needs an empty directory")]
    OtherName { found: String, asked: String },
}

impl Identity {
    pub fn new(name: &str) -> Self {
        Identity {
            cluster_id: None,
            node_id: None,
            name: name.to_owned(),
            instance: uuid::Uuid::new_v4().to_string(),
            bootstrap: false,
            recovering_from: None,
            founders: Vec::new(),
            has_abandoned_data: false,
        }
    }

    /// Makes this node the first of a new cluster.
    pub fn bootstrap(&mut self) {
        self.cluster_id = Some(cluster_id::mark_founded(&cluster_id::draw(unix_ms())));
        self.node_id = Some(FIRST_NODE_ID);
        self.bootstrap = true;
    }

    /// Begins a recovery: this member gets a new cluster id, and its data are still to be changed.
    pub fn renew_cluster(&mut self) {
        let new_id = Self::id_after(self.cluster_id.as_deref().unwrap_or_default());
        self.recovering_from = self.cluster_id.replace(new_id);
        self.founders.clear();
    }

    /// A new id for a cluster that continues another one, and may write to its archive.
    pub(crate) fn id_after(ancestor: &str) -> String {
        descendant_id(ancestor, &cluster_id::draw(unix_ms()))
    }

    /// Makes this node a founder of the planned cluster.
    pub fn found(&mut self, plan: Plan) {
        self.node_id = Some(plan.id_of(&self.instance).expect("the plan lists this node"));
        self.cluster_id = Some(plan.cluster_id);
        self.founders = plan.founders;
        self.bootstrap = true;
    }

    /// `None` until the node has joined a cluster.
    pub fn member(&self, addr: MemberAddr) -> Option<Member> {
        Some(Member {
            cluster_id: self.cluster_id.clone()?,
            id: self.node_id?,
            name: self.name.clone(),
            instance: self.instance.clone(),
            addr,
        })
    }

    /// `None` when the data directory has no identity yet.
    pub fn load(data_dir: &Path, name: &str) -> Result<Option<Self>, IdentityError> {
        let Some(identity) = FILE.load::<Identity>(data_dir)? else { return Ok(None) };
        if identity.cluster_id.is_some() != identity.node_id.is_some() {
            let reason = "it has only one of cluster_id and node_id".to_owned();
            return Err(StorageError::Corrupt { what: FILE.name.to_owned(), reason }.into());
        }
        // A node that has not joined has neither data nor a vote. Perhaps its first name was in use.
        if identity.name != name && identity.node_id.is_none() {
            return Ok(Some(Self { has_abandoned_data: identity.has_abandoned_data, ..Self::new(name) }));
        }
        if identity.name != name {
            return Err(IdentityError::OtherName { found: identity.name, asked: name.to_owned() });
        }
        Ok(Some(identity))
    }

    /// Whether the directory has an intact identity in a format of this release.
    pub(crate) fn is_readable(data_dir: &Path) -> bool {
        matches!(FILE.load::<Identity>(data_dir), Ok(Some(_)))
    }

    /// Replaces the file atomically; durable when this returns.
    pub fn save(&self, data_dir: &Path) -> Result<(), IdentityError> {
        Ok(FILE.save(data_dir, self)?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A damaged or foreign identity is refused, never replaced.
    #[test]
    fn saved_loaded_and_refused() {
        let dir = tempfile::tempdir().expect("tempdir");
        assert_eq!(Identity::load(dir.path(), "n").expect("load"), None);
        let mut identity = Identity::new("n");
        identity.bootstrap();
        identity.save(dir.path()).expect("save");
        assert_eq!(Identity::load(dir.path(), "n").expect("load"), Some(identity));
        assert!(matches!(Identity::load(dir.path(), "m"), Err(IdentityError::OtherName { .. })));
        fs::write(dir.path().join(FILE.name), "{").expect("write");
        let damaged = Identity::load(dir.path(), "n");
        assert!(matches!(damaged, Err(IdentityError::Storage(StorageError::Corrupt { .. }))));
    }
}
