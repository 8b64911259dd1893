//! Finds what records would do to the keys of the cluster.

use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;
use vaultdb_client::{Cluster, RequestError};

use super::record::Record;

/// Each answer may hold a value of the largest size.
const READS_IN_FLIGHT_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    New,
    Changed,
    Equal,
    Deleted,
}

pub async fn effects(cluster: &Cluster, records: &[Record]) -> Result<Vec<Effect>, RequestError> {
    stream::iter(records)
        .map(|record| effect(cluster, record))
        .buffered(READS_IN_FLIGHT_MAX)
        .try_collect()
        .await
}

/// The size of the value of each key, or `None` if it does not exist.
pub async fn sizes(cluster: &Cluster, keys: &[&[u8]]) -> Result<Vec<Option<usize>>, RequestError> {
    let size = async |key| Ok(cluster.get(key).await?.map(|found| found.value.len()));
    stream::iter(keys).map(size).buffered(READS_IN_FLIGHT_MAX).try_collect().await
}

async fn effect(cluster: &Cluster, record: &Record) -> Result<Effect, RequestError> {
    Ok(match cluster.get(record.key.as_bytes()).await? {
        None => Effect::New,
        // The import would take the lease away.
        Some(found) if found.value != record.value || found.lease.is_some() => Effect::Changed,
        Some(_) => Effect::Equal,
    })
}
