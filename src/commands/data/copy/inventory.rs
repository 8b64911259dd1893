//! Remembers which keys a folder had when its copy or move began, and finds out how many of them the target lacks.
//!
//! The cluster cannot always tell that afterwards, because the batches may push their first revision out of the history.

use std::hash::{BuildHasher, RandomState};

use vaultdb_client::{Cluster, Copying, Item, RequestError};
use vaultdb_kv::{Key, Revision};

/// This many hashes take 64 MiB. The further keys of a larger folder count as lacking.
const NAMES_MAX: usize = 1 << 23;

/// The keys that the target must get. A key that had a lease at the start is not among them.
pub(super) struct Inventory {
    keys: u64,
    began_at: Revision,
    hasher: RandomState,
    /// These are the sorted hashes of the names within the folder.
    names: Vec<u64>,
}

impl Inventory {
    pub(super) async fn take(
        cluster: &Cluster,
        source: &Key,
        copying: &Copying,
    ) -> Result<Self, RequestError> {
        let began_at = copying.revision();
        let hasher = RandomState::new();
        let mut names = Vec::new();
        let mut leased = 0;
        for_each_key(&cluster.at(began_at), source, |name, item| {
            if item.lease.is_some() {
                leased += 1;
            } else if names.len() < NAMES_MAX {
                names.push(hasher.hash_one(name));
            }
        })
        .await?;
        names.sort_unstable();
        // The node has counted the keys just before this revision. Another move may have taken some in between.
        let keys = copying.keys().saturating_sub(leased);
        Ok(Self { keys, began_at, hasher, names })
    }

    /// `transferred` is the number of keys that this command has copied or moved itself.
    pub(super) async fn count_lacking(
        &self,
        cluster: &Cluster,
        target: &Key,
        transferred: u64,
    ) -> Result<u64, RequestError> {
        // A key that was at the target before has the right value only if a batch has compared it.
        let were_all_compared = transferred >= self.keys;
        let mut arrived = 0;
        for_each_key(cluster, target, |name, item| {
            let is_current = were_all_compared || item.revision > self.began_at;
            arrived += u64::from(is_current && item.lease.is_none() && self.has(name));
        })
        .await?;
        Ok(self.keys.saturating_sub(arrived))
    }

    fn has(&self, name: &[u8]) -> bool {
        self.names.binary_search(&self.hasher.hash_one(name)).is_ok()
    }
}

/// Calls `visit` with each key of a folder and its name within that folder.
async fn for_each_key(
    cluster: &Cluster,
    folder: &Key,
    mut visit: impl FnMut(&[u8], &Item),
) -> Result<(), RequestError> {
    let prefix = folder.as_bytes();
    let mut listing = cluster.list_keys(prefix).await?;
    while let Some(items) = listing.next_page().await? {
        for item in &items {
            visit(&item.key[prefix.len()..], item);
        }
    }
    Ok(())
}
