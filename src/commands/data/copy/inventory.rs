//! Remembers which keys a folder had when its copy or move began, and finds out how many of them the target lacks.
//!
//! The cluster cannot always tell that afterwards, because the batches may push their first revision out of the history.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use vaultdb_client::{Cluster, Item, Listing, RequestError};
use vaultdb_kv::{Key, Revision};

use super::verb::Verb;

/// This many names take about 70 MiB. In a larger folder, [`Inventory::count_lacking`] may count too many keys.
const NAMES_MAX: usize = 3_000_000;

pub(super) struct Inventory {
    /// The target must get this many keys: all that had no lease at the start.
    required: u64,
    began_at: Revision,
    hasher: RandomState,
    /// Has the hash of each name within the folder.
    origins: HashMap<u64, Origin>,
}

/// What a key was at the start.
#[derive(PartialEq)]
enum Origin {
    Plain,
    Leased,
}

impl Inventory {
    /// The node has counted `keys` at the source at the revision `began_at`. The listing must have begun before the first batch.
    pub(super) async fn take(
        listing: Listing,
        source: &Key,
        keys: u64,
        began_at: Revision,
    ) -> Result<Self, RequestError> {
        let hasher = RandomState::new();
        let mut origins = HashMap::new();
        for_each_key(listing, source, |name, item| {
            if item.revision <= began_at && origins.len() < NAMES_MAX {
                let origin = if item.lease.is_some() { Origin::Leased } else { Origin::Plain };
                origins.insert(hasher.hash_one(name), origin);
            }
        })
        .await?;
        let leased = origins.values().filter(|origin| **origin == Origin::Leased).count() as u64;
        // The total is the node's, because the listing is a moment later, when another move may have taken keys already.
        let required = keys.saturating_sub(leased);
        Ok(Self { required, began_at, hasher, origins })
    }

    /// Returns how many keys the target may lack, after this command has copied or moved `transferred` keys.
    pub(super) async fn count_lacking(
        &self,
        cluster: &Cluster,
        target: &Key,
        verb: Verb,
        transferred: u64,
    ) -> Result<u64, RequestError> {
        let mut by_this_command = transferred;
        let mut by_any_client = 0;
        let listing = cluster.list_keys(target.as_bytes()).await?;
        for_each_key(listing, target, |name, item| {
            match self.origins.get(&self.hasher.hash_one(name)) {
                _ if item.lease.is_some() => {}
                // A key that has lost its lease is transferred, too. It must not make up for a required one.
                Some(Origin::Leased) => by_this_command = by_this_command.saturating_sub(1),
                Some(Origin::Plain) => by_any_client += u64::from(item.revision > self.began_at),
                None => {}
            }
        })
        .await?;
        let arrived = match verb {
            Verb::Copied => by_this_command,
            // A move promises only the latest values, so another client may have done a part of it.
            Verb::Moved => by_this_command.max(by_any_client),
        };
        Ok(self.required.saturating_sub(arrived))
    }
}

/// Calls `visit` with each key of a folder and its name within that folder.
async fn for_each_key(
    mut listing: Listing,
    folder: &Key,
    mut visit: impl FnMut(&[u8], &Item),
) -> Result<(), RequestError> {
    let prefix = folder.as_bytes();
    while let Some(items) = listing.next_page().await? {
        for item in &items {
            visit(&item.key[prefix.len()..], item);
        }
    }
    Ok(())
}
