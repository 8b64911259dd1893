//! `--changed` and `--prune`: makes the keys equal to the input. If the changes fit into one transaction, watchers see one revision.
//!
//! Invariant: a key is pruned only while it is as it was listed.

use std::collections::{BTreeMap, HashSet};

use vaultdb_client::{Cluster, Item, RequestError};
use vaultdb_kv::bulk::{batches, Action, Batch, Change, Pass};
use vaultdb_kv::limits::BATCH_BYTES_MAX;
use vaultdb_kv::quota::WriteOrder;
use vaultdb_kv::Key;

use super::difference::{effects, sizes, Effect};
use super::dry_run::DryRun;
use super::error_response::is_error_name;
use super::record::{quote, BadLine, Record};
use super::upload::{upload, CHUNK_RECORDS_MAX};
use crate::commands::batch::txn_of;
use crate::commands::cluster::quota::forecast;
use crate::failure::Failure;

/// The limit applies to the input, and again to the keys that are pruned.
const HELD_BYTES_MAX: usize = 256 * 1024 * 1024;
const HELD_BYTES_PER_KEY: usize = 256;
/// A node takes this much in one request, however its JSON is escaped.
const ATOMIC_BYTES_MAX: usize = BATCH_BYTES_MAX / 2;

pub struct Update {
    /// The last record of each key. They are in the order of the keys until they are written.
    pub records: Vec<Record>,
    pub pruned: Vec<Item>,
    prunes: bool,
    /// How many keys with the pruned prefix the input has, too.
    kept: usize,
}

impl Update {
    pub fn read(input: impl Iterator<Item = Result<Record, BadLine>>) -> Result<Self, BadLine> {
        let mut records = BTreeMap::new();
        let mut bytes = 0;
        for record in input {
            let record = record?;
            bytes += HELD_BYTES_PER_KEY + record.bytes();
            if bytes > HELD_BYTES_MAX {
                return Err(BadLine::new(record.line, "it is too large for --changed and --prune: split it"));
            }
            records.insert(record.key.clone(), record);
        }
        Ok(Self { records: records.into_values().collect(), pruned: Vec::new(), prunes: false, kept: 0 })
    }

    /// Keys with a lease belong to running programs, so they stay.
    pub async fn find_pruned(&mut self, cluster: &Cluster, prefix: &[u8]) -> Result<(), Failure> {
        // An empty or a wrong file must not delete everything.
        if !self.records.iter().any(|record| record.key.as_bytes().starts_with(prefix)) {
            return Err(Failure::Other("the input has no key with the prefix of --prune. To delete all such keys, use `vaultdb del --prefix`".into()));
        }
        self.prunes = true;
        let is_in_input =
            |key: &[u8]| self.records.binary_search_by(|record| record.key.as_bytes().cmp(key)).is_ok();
        let mut listing = cluster.list_keys(prefix).await?;
        let mut bytes = 0;
        while let Some(mut items) = listing.next_page().await? {
            self.kept += items.iter().filter(|item| is_in_input(&item.key)).count();
            items.retain(|item| item.lease.is_none() && !is_in_input(&item.key));
            bytes += items.iter().map(|item| HELD_BYTES_PER_KEY + item.key.len()).sum::<usize>();
            if bytes > HELD_BYTES_MAX {
                return Err(Failure::Other("there are too many keys to prune: give a longer prefix".into()));
            }
            self.pruned.extend(items);
        }
        Ok(())
    }

    /// Returns a warning if most keys would be pruned, and the input could be an error response. Settings may have a key such as
    /// `status`, too, so its name alone raises no doubt.
    pub fn doubt_of_input(&self, added_prefix: &[u8]) -> Option<String> {
        let deleted = self.pruned.len();
        if deleted <= self.kept {
            return None;
        }
        if self.kept == 0 && deleted > self.records.len() {
            return Some(format!(
                "the input has none of the {deleted} existing keys, so --prune would delete them all"
            ));
        }
        self.records.iter().find_map(|record| {
            let name = record.key.as_bytes().strip_prefix(added_prefix).filter(|name| is_error_name(name))?;
            Some(format!(
                "line {}: with {}, the input could be an error response, and --prune would delete {deleted} of {} keys",
                record.line,
                quote(name),
                deleted + self.kept
            ))
        })
    }

    pub async fn dry_run(&self, cluster: &Cluster) -> Result<DryRun, RequestError> {
        let mut dry_run = DryRun::default();
        self.pruned.iter().for_each(|item| dry_run.add_deleted(&item.key));
        dry_run.compare(cluster, &self.records).await.map(|()| dry_run)
    }

    /// Drops the records that the cluster has already, and returns their number.
    pub async fn drop_equal(&mut self, cluster: &Cluster) -> Result<usize, RequestError> {
        let all = self.records.len();
        let mut effects = effects(cluster, &self.records).await?.into_iter();
        self.records.retain(|_| effects.next() != Some(Effect::Equal));
        Ok(all - self.records.len())
    }

    pub async fn write(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let deletes: Vec<Change> = self.pruned.iter().map(delete_of).collect::<Result<_, _>>()?;
        let mut whole = Batch::with_bytes_max(ATOMIC_BYTES_MAX);
        let fits = self
            .records
            .iter()
            .map(set_of)
            .chain(deletes.iter().cloned())
            .all(|change| whole.try_add(&[change]));
        if fits && !whole.is_oversized() {
            return transact(cluster, &whole).await;
        }
        let unfinished = |cause: String| Failure::Other(format!("{cause}. Some keys may have been written"));
        let upload_all = async |records: &[Record]| {
            for chunk in records.chunks(CHUNK_RECORDS_MAX) {
                upload(cluster, chunk).await.map_err(|error| unfinished(error.to_string()))?;
            }
            Ok::<_, Failure>(())
        };
        let early = if self.prunes { self.order_for_quotas(cluster).await? } else { self.records.len() };
        upload_all(&self.records[..early]).await?;
        for batch in batches(deletes, ATOMIC_BYTES_MAX) {
            transact(cluster, &batch).await.map_err(|error| unfinished(error.to_string()))?;
        }
        upload_all(&self.records[early..]).await
    }

    /// Returns how many records are written before the keys are pruned. That is all of them, so that readers always find the old
    /// or the new keys, unless a quota has no room for both.
    async fn order_for_quotas(&mut self, cluster: &Cluster) -> Result<usize, Failure> {
        let mut forecast = forecast(cluster).await;
        let written = self.records.iter().map(|record| (record.key.as_bytes(), Some(record.value.len())));
        let changes = written.chain(self.pruned.iter().map(|item| (&item.key[..], None)));
        let (keys, new_sizes): (Vec<_>, Vec<_>) = changes.filter(|(key, _)| forecast.covers(key)).unzip();
        let mut growing = HashSet::new();
        for ((key, old), new) in keys.iter().zip(sizes(cluster, &keys).await?).zip(new_sizes) {
            forecast.add_write(key, old, new);
            growing.extend(Pass::Grow.takes(old, new).then(|| key.to_vec()));
        }
        if forecast.order().map_err(|exceeded| Failure::Other(format!("not applied: {exceeded}")))?
            == WriteOrder::Any
        {
            return Ok(self.records.len());
        }
        self.records.sort_by_key(|record| growing.contains(record.key.as_bytes()));
        Ok(self.records.len() - growing.len())
    }
}

fn set_of(record: &Record) -> Change {
    Change { key: record.key.clone(), guard: None, action: Action::Set(record.value.clone()) }
}

fn delete_of(item: &Item) -> Result<Change, Failure> {
    let key = Key::new(item.key.clone()).map_err(Failure::other)?;
    Ok(Change { key, guard: Some(item.revision), action: Action::Delete })
}

async fn transact(cluster: &Cluster, batch: &Batch) -> Result<(), Failure> {
    if cluster.txn(&txn_of(batch.changes())).await?.succeeded {
        return Ok(());
    }
    Err(Failure::Other("a key that was to be pruned has just changed: run the command again".into()))
}
