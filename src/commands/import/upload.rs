//! Writes a chunk of records with concurrent requests.

use std::collections::HashMap;
use std::str::from_utf8;

use futures::stream::{self, StreamExt, TryStreamExt};
use vaultdb_client::Cluster;
use vaultdb_kv::limits::BATCH_PAIRS_MAX;

use super::record::Record;
use crate::failure::Failure;

const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// Keeps a batch within the node's limits however its JSON is escaped. Larger records gain little from batching.
const BATCHED_RECORD_BYTES_MAX: usize = 8 * 1024;

/// # Errors
/// The first failure, with its lines. Any other record of the chunk may have been written.
pub async fn upload(cluster: &Cluster, chunk: &[Record]) -> Result<(), String> {
    // Concurrent requests have no order, so each key is sent once.
    let last_lines: HashMap<_, _> = chunk.iter().map(|record| (record.key.as_bytes(), record.line)).collect();
    let (batched, single): (Vec<&Record>, Vec<&Record>) = chunk
        .iter()
        .filter(|record| last_lines[record.key.as_bytes()] == record.line)
        .partition(|record| record.bytes() <= BATCHED_RECORD_BYTES_MAX && as_text(record).is_some());
    let requests = stream::iter(batched.chunks(BATCH_PAIRS_MAX).chain(single.chunks(1)));
    requests
        .map(|records| write(cluster, records))
        .buffer_unordered(REQUESTS_IN_FLIGHT_MAX)
        .try_collect()
        .await
}

/// A batch is JSON, which cannot hold other bytes.
fn as_text(record: &Record) -> Option<(&str, &str)> {
    Some((from_utf8(record.key.as_bytes()).ok()?, from_utf8(&record.value).ok()?))
}

async fn write(cluster: &Cluster, records: &[&Record]) -> Result<(), String> {
    let (written, place) = match records {
        [] => return Ok(()),
        [only] => (cluster.put(only.key.as_bytes(), only.value.clone()).await, format!("line {}", only.line)),
        [first, .., last] => {
            let pairs: Vec<_> =
                records.iter().map(|record| as_text(record).expect("only text is batched")).collect();
            (cluster.put_all(&pairs).await, format!("lines {} to {}", first.line, last.line))
        }
    };
    written.map(drop).map_err(|error| format!("{place}: {}", Failure::from(error)))
}
