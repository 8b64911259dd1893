//! Finds out whether another client has removed the first key that a move would take.

use bytes::Bytes;
use tokio::sync::OnceCell;
use vaultdb_client::{Cluster, RequestError};
use vaultdb_kv::{Key, Revision};

/// The first key without a lease that a folder had when its move began.
pub(super) struct FirstKey<'a> {
    folder: &'a Key,
    began_at: Revision,
    /// The name is read at its first use, because most moves never need it.
    name: OnceCell<Option<Bytes>>,
}

impl<'a> FirstKey<'a> {
    pub(super) fn of(folder: &'a Key, began_at: Revision) -> Self {
        Self { folder, began_at, name: OnceCell::new() }
    }

    /// Returns `false` if the folder had no such key, or if the history no longer tells.
    pub(super) async fn is_gone(&self, cluster: &Cluster) -> Result<bool, RequestError> {
        let Some(name) = self.name.get_or_try_init(|| self.read_name(cluster)).await? else {
            return Ok(false);
        };
        let found = cluster.get(name).await?;
        // A key that was created again counts as gone, because the move leaves new keys at the source.
        Ok(found.is_none_or(|found| found.created > self.began_at))
    }

    async fn read_name(&self, cluster: &Cluster) -> Result<Option<Bytes>, RequestError> {
        match first_unleased_key(&cluster.at(Some(self.began_at)), self.folder).await {
            Err(error) if error.code() == Some("compacted") => Ok(None),
            name => name,
        }
    }
}

/// Reads the whole folder if all its keys have leases.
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
