//! Decides between two moves of one folder: the move that gets the first key goes on. If both did, each would get a part of the folder.

use bytes::Bytes;
use vaultdb_client::{Cluster, RequestError};
use vaultdb_kv::{Key, Revision};

/// The first key without a lease that a folder had when its move began.
pub(super) struct FirstKey {
    name: Bytes,
    began_at: Revision,
}

impl FirstKey {
    /// Returns `None` if the folder had no such key, or if the history no longer tells.
    pub(super) async fn find(
        cluster: &Cluster,
        folder: &Key,
        began_at: Revision,
    ) -> Result<Option<Self>, RequestError> {
        match first_unleased_key(&cluster.at(Some(began_at)), folder).await {
            Ok(name) => Ok(name.map(|name| Self { name, began_at })),
            Err(error) if error.code() == Some("compacted") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A key that was created again counts as gone, because the move leaves new keys at the source.
    pub(super) async fn is_gone(&self, cluster: &Cluster) -> Result<bool, RequestError> {
        let found = cluster.get(&self.name).await?;
        Ok(found.is_none_or(|found| found.created > self.began_at))
    }
}

pub(super) async fn first_unleased_key(
    cluster: &Cluster,
    folder: &Key,
) -> Result<Option<Bytes>, RequestError> {
    let mut listing = cluster.list_keys(folder.as_bytes()).await?;
    while let Some(items) = listing.next_page().await? {
        if let Some(item) = items.into_iter().find(|item| item.lease.is_none()) {
            return Ok(Some(item.key));
        }
    }
    Ok(None)
}
