//! The copy of the membership in `<data-dir>/members.json`, with which a node with damaged data still finds its cluster.
//!
//! The file is only a hint. `hint_files` keeps it up to date.

use std::path::Path;

use serde::{Deserialize, Serialize};
use vaultdb_kv::NodeId;
use vaultdb_storage::{StorageError, VersionedFile};

use crate::context::Context;
use crate::log_entry::PeerNode;

pub const FILE: VersionedFile = VersionedFile { name: "members.json", format: 1 };

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Members {
    pub cluster_id: String,
    pub name: String,
    pub node_id: NodeId,
    /// Including this node.
    members: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    id: NodeId,
    name: String,
    /// Where it admits nodes. In etcd's place, that is the Raft port.
    #[serde(rename = "http")]
    address: String,
}

impl Members {
    /// `None` when there is no usable file.
    ///
    /// # Errors
    /// [`StorageError::UnknownFormat`]: another version needs the file as it is.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, StorageError> {
        match FILE.load(data_dir) {
            Err(unknown @ StorageError::UnknownFormat { .. }) => Err(unknown),
            loaded => Ok(loaded.ok().flatten()),
        }
    }

    /// The addresses at which the other members let a node join.
    pub fn peers(&self) -> Vec<String> {
        let others = self.members.iter().filter(|member| member.name != self.name);
        others.map(|member| member.address.clone()).filter(|address| !address.is_empty()).collect()
    }

    pub fn own_address(&self) -> Option<String> {
        self.members.iter().find(|member| member.id == self.node_id).map(|member| member.address.clone())
    }

    pub fn current(context: &Context) -> Self {
        let me = &context.me;
        let entry = |(id, PeerNode { name, addr, .. }): (&NodeId, &PeerNode)| Entry {
            id: *id,
            name: name.clone(),
            address: context.mode.admission_address(addr).to_owned(),
        };
        let members = context.membership().nodes().map(entry).collect();
        Self { cluster_id: me.cluster_id.clone(), name: me.name.clone(), node_id: me.id, members }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn write(dir: &Path, cluster_id: &str, name: &str, http: &[(&str, &str)]) {
        let entry = |(id, (name, http)): (usize, &(&str, &str))| Entry {
            id: id as NodeId + 1,
            name: (*name).to_owned(),
            address: (*http).to_owned(),
        };
        let members = http.iter().enumerate().map(entry).collect();
        let content = Members { cluster_id: cluster_id.into(), name: name.into(), node_id: 1, members };
        FILE.save(dir, &content).expect("save");
    }
}
