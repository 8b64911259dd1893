//! Says what an import would change, and writes nothing.

use std::collections::HashMap;

use futures::stream::{self, StreamExt, TryStreamExt};
use serde_json::json;
use vaultdb_client::{Cluster, RequestError};
use xxhash_rust::xxh3::xxh3_64;

use super::flags::Format;
use super::record::{quote, Record};
use crate::commands::output::{count_keys, Output};
use crate::failure::Failure;

const SHOWN_PAIRS_MAX: usize = 5;
/// Each answer may hold a value of the largest size.
const READS_IN_FLIGHT_MAX: usize = 16;
/// About 35 MB. A later key that appears twice is counted twice.
const REMEMBERED_KEYS_MAX: usize = 1_000_000;

#[derive(Clone, Copy)]
enum Effect {
    New,
    Changed,
    Equal,
}

#[derive(Default)]
pub struct DryRun {
    first_lines: Vec<String>,
    first_pairs: Vec<serde_json::Value>,
    /// By [`Effect`].
    counts: [u64; 3],
    /// By the hash of the key, since only its last value counts.
    effects: HashMap<u64, Effect>,
}

impl DryRun {
    pub async fn compare(&mut self, cluster: &Cluster, chunk: &[Record]) -> Result<(), RequestError> {
        let reads = stream::iter(chunk).map(|record| effect(cluster, record)).buffered(READS_IN_FLIGHT_MAX);
        for (record, effect) in chunk.iter().zip(reads.try_collect::<Vec<_>>().await?) {
            self.show(record);
            self.counts[effect as usize] += 1;
            let hash = xxh3_64(record.key.as_bytes());
            if let Some(earlier) = self.effects.remove(&hash) {
                self.counts[earlier as usize] -= 1;
            }
            if self.effects.len() < REMEMBERED_KEYS_MAX {
                self.effects.insert(hash, effect);
            }
        }
        Ok(())
    }

    fn show(&mut self, Record { key, value, .. }: &Record) {
        if self.first_lines.len() == SHOWN_PAIRS_MAX {
            return;
        }
        self.first_lines.push(format!("  {} = {}\n", quote(key.as_bytes()), quote(value)));
        let item = vaultdb_client::Item {
            key: key.as_bytes().to_vec().into(),
            value: Some(value.clone()),
            revision: 0,
            lease: None,
        };
        let mut pair = json!(item);
        pair.as_object_mut().expect("an item is an object").remove("revision");
        self.first_pairs.push(pair);
    }

    pub fn print(self, format: Format, skipped: u64, output: Output) -> Result<(), Failure> {
        let [new, changed, equal] = self.counts;
        let text = format!(
            "read as {format}\n{}would import {}: {new} new, {changed} changed, {equal} equal. Nothing was written",
            self.first_lines.concat(),
            count_keys(new + changed + equal),
        );
        let json = json!({
            "format": format, "first": self.first_pairs, "new": new, "changed": changed, "equal": equal, "skipped": skipped,
        });
        output.print(&text, &json)
    }
}

async fn effect(cluster: &Cluster, record: &Record) -> Result<Effect, RequestError> {
    Ok(match cluster.get(record.key.as_bytes()).await? {
        None => Effect::New,
        // The import would take the lease away.
        Some(found) if found.value != record.value || found.lease.is_some() => Effect::Changed,
        Some(_) => Effect::Equal,
    })
}
