//! Says what an import would change, and writes nothing.

use std::collections::{BTreeMap, HashMap};

use serde_json::json;
use vaultdb_client::{Cluster, Item, RequestError};
use vaultdb_kv::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::difference::{effects, Effect};
use super::flags::Format;
use super::record::{quote, Record};
use crate::commands::output::{count_keys, remark, show_key, Output};
use crate::failure::Failure;

/// These are shown even if they change nothing, since they tell how the input was read.
const FIRST_PAIRS_MAX: usize = 5;
/// Further changes are only counted.
const MARKS_MAX: usize = 10_000;
/// About 35 MB. A later key that appears twice is counted twice.
const REMEMBERED_KEYS_MAX: usize = 1_000_000;

#[derive(Default)]
pub struct DryRun {
    first_pairs: Vec<serde_json::Value>,
    /// The keys that are shown, each with the start of its new value.
    marks: BTreeMap<Value, (Effect, String)>,
    lacks_marks: bool,
    /// By [`Effect`].
    counts: [u64; 4],
    /// By the hash of the key, since only its last value counts.
    effects: HashMap<u64, Effect>,
}

impl DryRun {
    pub async fn compare(&mut self, cluster: &Cluster, chunk: &[Record]) -> Result<(), RequestError> {
        for (Record { key, value, .. }, effect) in chunk.iter().zip(effects(cluster, chunk).await?) {
            let key = Value::from(key.clone());
            let is_first = self.first_pairs.len() < FIRST_PAIRS_MAX;
            if is_first {
                self.first_pairs.push(pair_json(&key, Some(value)));
            }
            if self.marks.remove(&key).is_some() || is_first || effect != Effect::Equal {
                self.mark(&key, effect, quote(value));
            }
            self.counts[effect as usize] += 1;
            let hash = xxh3_64(&key);
            if let Some(earlier) = self.effects.remove(&hash) {
                self.counts[earlier as usize] -= 1;
            }
            if self.effects.len() < REMEMBERED_KEYS_MAX {
                self.effects.insert(hash, effect);
            }
        }
        Ok(())
    }

    pub fn add_deleted(&mut self, key: &Value) {
        self.counts[Effect::Deleted as usize] += 1;
        self.mark(key, Effect::Deleted, String::new());
    }

    fn mark(&mut self, key: &Value, effect: Effect, value: String) {
        if self.marks.len() < MARKS_MAX {
            self.marks.insert(key.clone(), (effect, value));
        } else {
            self.lacks_marks = true;
        }
    }

    pub fn print(self, format: Format, skipped: u64, output: Output) -> Result<(), Failure> {
        let [new, changed, equal, deleted] = self.counts;
        let lines: String =
            self.marks.iter().map(|(key, (effect, value))| line(key, *effect, value)).collect();
        let pruned = if deleted > 0 { format!(", and delete {deleted}") } else { String::new() };
        let text = format!(
            "read as {format}\n{lines}would import {}: {new} new, {changed} changed, {equal} equal{pruned}. Nothing was written",
            count_keys(new + changed + equal),
        );
        let changes = self.marks.iter().filter(|(_, (effect, _))| *effect != Effect::Equal).map(
            |(key, (effect, _))| {
                let mut change = pair_json(key, None);
                change["change"] = json!(effect);
                change
            },
        );
        let json = json!({
            "format": format, "first": self.first_pairs, "changes": changes.collect::<Vec<_>>(),
            "new": new, "changed": changed, "equal": equal, "deleted": deleted, "skipped": skipped,
        });
        if self.lacks_marks {
            remark(&format!("only {MARKS_MAX} of the changes are listed"));
        }
        output.print(&text, &json)
    }
}

/// The key is in quotes, which show the spaces that a wrong delimiter leaves.
fn line(key: &[u8], effect: Effect, value: &str) -> String {
    let key = match show_key(key) {
        quoted if quoted.starts_with('"') => quoted,
        plain => format!("\"{plain}\""),
    };
    match effect {
        Effect::New => format!("+ {key} = {value}\n"),
        Effect::Changed => format!("~ {key} = {value}\n"),
        Effect::Equal => format!("  {key} = {value}\n"),
        Effect::Deleted => format!("- {key}\n"),
    }
}

fn pair_json(key: &Value, value: Option<&Value>) -> serde_json::Value {
    let mut pair = json!(Item { key: key.clone(), value: value.cloned(), revision: 0, lease: None });
    pair.as_object_mut().expect("an item is an object").remove("revision");
    pair
}
