//! Makes a record of each value in a nested document. Its key is its path, such as `db/hosts/0`.
//!
//! Invariant: no value replaces another one.

use std::collections::BTreeMap;

use vaultdb_kv::{Key, Value};

use super::env;
use super::flags::{Documents, Format, FormatArgs, Nulls};
use super::json::is_json;
use super::record::{quote, BadLine, Record};
use super::sample::Sample;
use super::tree::{Content, Node};

/// A long name is repeated in the key of each value below it.
const KEY_BYTES_TOTAL_MAX: usize = 64 * 1024 * 1024;

pub fn detect(sample: &Sample, args: &FormatArgs) -> Result<Format, BadLine> {
    let first = sample.content().next().unwrap_or_default().trim();
    let is_section = first.starts_with('[') && first.trim_start_matches('[').starts_with(char::is_alphabetic);
    Ok(match args.format {
        Some(given @ (Format::Json | Format::Yaml | Format::Toml)) => given,
        Some(other) => {
            return Err(BadLine::everywhere(format!("--flatten reads JSON, YAML and TOML, not {other}")))
        }
        None if sample.has_extension(&["yaml", "yml"]) => Format::Yaml,
        None if first.starts_with('/') && is_json(sample) => Format::Json,
        None if sample.has_extension(&["toml"]) || is_section || env::split(first).is_some() => Format::Toml,
        None if sample.has_extension(&["json", "jsonc"]) || is_json(sample) => Format::Json,
        None => Format::Yaml,
    })
}

pub fn flatten(documents: Vec<Node>, args: &FormatArgs) -> Result<Vec<Record>, BadLine> {
    let mut paths = Paths { records: BTreeMap::new(), key_bytes: 0, nulls: args.nulls };
    for document in choose(documents, args.document)? {
        if !matches!(document.content, Content::Map(_) | Content::List(_)) {
            return Err(document.expected("names with values"));
        }
        paths.add(None, document)?;
    }
    Ok(paths.records.into_values().collect())
}

/// Documents are merged only on request: in Spring's files, each later one holds only for its profile.
fn choose(mut documents: Vec<Node>, chosen: Option<Documents>) -> Result<Vec<Node>, BadLine> {
    let count = documents.len();
    if let Some(Documents::Only(number)) = chosen {
        if number.get() > count {
            return Err(BadLine::everywhere(format!("there is no document {number}: the last is {count}")));
        }
        documents = vec![documents.swap_remove(number.get() - 1)];
    }
    // An empty document has a number like any other, but nothing to merge.
    documents.retain(|document| !matches!(document.content, Content::Null));
    if let (Some(second), None) = (documents.get(1), chosen) {
        let advice = "give --document N to read one, or --document all to merge them";
        return Err(BadLine::new(second.line, format!("the input has {count} documents: {advice}")));
    }
    Ok(documents)
}

struct Paths {
    records: BTreeMap<Key, Record>,
    key_bytes: usize,
    nulls: Option<Nulls>,
}

impl Paths {
    fn add(&mut self, path: Option<&str>, node: Node) -> Result<(), BadLine> {
        let (own, line) = (path.unwrap_or_default(), node.line);
        self.key_bytes += own.len();
        if self.key_bytes > KEY_BYTES_TOTAL_MAX {
            return Err(BadLine::new(line, format!("the keys have more than {KEY_BYTES_TOTAL_MAX} bytes")));
        }
        let members = match node.content {
            Content::Text(text) => return self.keep(Record::new(line, own.to_owned().into(), text.into())?),
            Content::Unsupported => return Err(node.expected(&format!("a value for {}", quote(own)))),
            Content::Null => return self.add_null(line, own),
            Content::Map(members) => members,
            Content::List(items) => (0_usize..).map(|index| index.to_string()).zip(items).collect(),
        };
        members.into_iter().try_for_each(|(name, member)| match path {
            Some(path) => self.add(Some(&format!("{path}/{name}")), member),
            None => self.add(Some(&name), member),
        })
    }

    /// A template leaves `password:` behind if its variable is unset.
    fn add_null(&mut self, line: u64, path: &str) -> Result<(), BadLine> {
        match self.nulls {
            Some(Nulls::Skip) => Ok(()),
            Some(Nulls::Empty) => self.keep(Record::new(line, path.to_owned().into(), Value::new())?),
            None => {
                let advice = "give --nulls skip to leave it out, or --nulls empty to store an empty value";
                Err(BadLine::new(line, format!("{} has no value: {advice}", quote(path))))
            }
        }
    }

    fn keep(&mut self, record: Record) -> Result<(), BadLine> {
        if let Some(other) = self.records.get(&record.key).filter(|other| other.value != record.value) {
            let reason = format!("{} has another value in line {}", quote(record.key.as_bytes()), other.line);
            return Err(BadLine::new(record.line, reason));
        }
        self.records.insert(record.key.clone(), record);
        Ok(())
    }
}
