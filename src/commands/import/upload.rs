//! Writes a chunk of records with concurrent requests.

use std::collections::HashMap;
use std::fmt::{self, Display};
use std::str::from_utf8;

use futures::stream::{self, StreamExt, TryStreamExt};
use vaultdb_client::{Cluster, WriteError};
use vaultdb_kv::limits::BATCH_PAIRS_MAX;

use super::record::{quote, Record};
use crate::failure::Failure;

/// A chunk ends once it reaches one of these.
pub const CHUNK_RECORDS_MAX: usize = 2_048;
pub const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;
const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// Keeps a batch within the node's limits however its JSON is escaped. Larger records gain little from batching.
const BATCHED_RECORD_BYTES_MAX: usize = 8 * 1024;

#[derive(Default)]
pub struct Counts {
    pub imported: u64,
    /// Keys with a lease.
    pub skipped: u64,
}

/// A request that failed, with its first and last record.
pub struct FailedWrite<'a> {
    pub first: &'a Record,
    last: &'a Record,
    pub cause: Failure,
    is_over_quota: bool,
    /// Whether any record of the chunk may have been written.
    has_effect: bool,
}

impl FailedWrite<'_> {
    /// Says what the import has done and how to go on. `done` keys were imported before this chunk.
    pub fn outlook(&self, done: u64) -> String {
        let state = match (done, self.has_effect) {
            (0, false) => "Nothing was imported".to_owned(),
            (0, true) => "Some keys may have been imported".to_owned(),
            (_, false) => format!("{done} keys were imported"),
            (_, true) => format!("{done} keys were imported, and possibly more"),
        };
        let first = if self.is_over_quota { "make room, then " } else { "" };
        format!("{state}: {first}run the command again to finish")
    }
}

impl Display for FailedWrite<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first.line, self.last.line) {
            (first, _) if std::ptr::eq(self.first, self.last) => {
                write!(f, "line {first}, key {}: {}", quote(self.first.key.as_bytes()), self.cause)
            }
            (first, last) if first == last => write!(f, "line {first}: {}", self.cause),
            (first, last) => write!(f, "lines {first} to {last}: {}", self.cause),
        }
    }
}

/// The message for an error between two chunks.
pub fn stopped_after(imported: u64, error: impl Display) -> String {
    match imported {
        0 => format!("{error}. Nothing was imported"),
        _ => format!("{error}. Only the first {imported} keys were imported"),
    }
}

/// # Errors
/// The first failure. Any other record of the chunk may have been written.
pub async fn upload<'a>(cluster: &Cluster, chunk: &'a [Record]) -> Result<(), FailedWrite<'a>> {
    // Concurrent requests have no order, so each key is sent once.
    let last: HashMap<_, _> = chunk.iter().map(|record| (record.key.as_bytes(), record)).collect();
    let (batched, single): (Vec<&Record>, Vec<&Record>) = chunk
        .iter()
        .filter(|record| std::ptr::eq(last[record.key.as_bytes()], *record))
        .partition(|record| record.bytes() <= BATCHED_RECORD_BYTES_MAX && as_text(record).is_some());
    let requests: Vec<_> = batched.chunks(BATCH_PAIRS_MAX).chain(single.chunks(1)).collect();
    let is_alone = requests.len() == 1;
    stream::iter(requests)
        .map(|records| write(cluster, records, is_alone))
        .buffer_unordered(REQUESTS_IN_FLIGHT_MAX)
        .try_collect()
        .await
}

/// A batch is JSON, which cannot hold other bytes.
fn as_text(record: &Record) -> Option<(&str, &str)> {
    Some((from_utf8(record.key.as_bytes()).ok()?, from_utf8(&record.value).ok()?))
}

async fn write<'a>(cluster: &Cluster, records: &[&'a Record], is_alone: bool) -> Result<(), FailedWrite<'a>> {
    let (written, first, last) = match *records {
        [] => return Ok(()),
        [only] => (cluster.put(only.key.as_bytes(), only.value.clone()).await, only, only),
        [first, .., last] => {
            let pairs: Vec<_> =
                records.iter().map(|record| as_text(record).expect("only text is batched")).collect();
            (cluster.put_all(&pairs).await, first, last)
        }
    };
    written.map(drop).map_err(|error| {
        let refusal = if let WriteError::NotApplied(cause) = &error { Some(cause) } else { None };
        let is_over_quota = refusal.is_some_and(|cause| cause.code() == Some("over_quota"));
        let has_effect = !is_alone || refusal.is_none();
        FailedWrite { first, last, cause: error.into(), is_over_quota, has_effect }
    })
}
