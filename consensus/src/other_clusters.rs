//! What a data directory remembers of other clusters (`<data-dir>/other-clusters.json`). The file is only a hint.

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
}

impl OtherClusters {
    pub fn replacing(cluster_id: &str) -> Self {
        Self { replaces: Some(cluster_id.to_owned()), came_first: None }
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
