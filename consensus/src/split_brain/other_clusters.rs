//! What a data directory remembers of other clusters, and of being a copy (`<data-dir>/other-clusters.json`). If the file is lost, the calls
//! of the other cluster tell the node again.

use std::path::Path;

use serde::{Deserialize, Serialize};
use vaultdb_storage::{StorageError, VersionedFile};

const FILE: VersionedFile = VersionedFile { name: "other-clusters.json", format: 1 };

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OtherClusters {
    /// The one from which this cluster was restored or recovered.
    pub replaces: Option<String>,
    /// The one that had a member at this node's address when this node founded its own.
    pub came_first: Option<String>,
    /// This node has stopped serving keys because of that one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_withdrawn: bool,
    /// The address of the node that has gone on while this copy of its directory ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<String>,
}

impl OtherClusters {
    pub fn replacing(cluster_id: &str) -> Self {
        Self { replaces: Some(cluster_id.to_owned()), ..Self::default() }
    }

    /// Empty when there is no usable file.
    pub fn load(data_dir: &Path) -> Self {
        FILE.load(data_dir).ok().flatten().unwrap_or_default()
    }

    /// Durable when this returns.
    pub fn save(&self, data_dir: &Path) -> Result<(), StorageError> {
        FILE.save(data_dir, self)
    }
}
