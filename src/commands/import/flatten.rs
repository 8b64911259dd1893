//! Makes a record of each value in a nested document. Its key is its path, such as `db/hosts/0`.
//!
//! Invariant: no value replaces another one.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use vaultdb_kv::Key;

use super::env;
use super::flags::{Format, FormatArgs};
use super::json::is_json;
use super::record::{quote, BadLine, Notes, Record};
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

/// Several documents are merged, unless one is `chosen`. In Spring's files, each later one holds only for its profile.
pub fn flatten(
    mut documents: Vec<Node>,
    chosen: Option<NonZeroUsize>,
    notes: &mut Notes,
) -> Result<Vec<Record>, BadLine> {
    let count = documents.len();
    let advice = format!("the input has {count} documents: to read only one, give --document N");
    if let Some(number) = chosen {
        if number.get() > count {
            return Err(BadLine::everywhere(format!("there is no document {number}: the last is {count}")));
        }
        documents = vec![documents.swap_remove(number.get() - 1)];
    }
    // An empty document has a number like any other, but nothing to merge.
    documents.retain(|document| !matches!(document.content, Content::Null));
    let Some(second) = documents.get(1) else { return merge(documents, notes) };
    notes.add("documents", second.line, || format!("this document is merged with the first; {advice}"));
    merge(documents, notes).map_err(|error| error.with_advice(advice))
}

fn merge(documents: Vec<Node>, notes: &mut Notes) -> Result<Vec<Record>, BadLine> {
    let mut paths = Paths { records: BTreeMap::new(), key_bytes: 0, notes };
    for document in documents {
        if !matches!(document.content, Content::Map(_) | Content::List(_)) {
            // A no-break space after a colon makes a text of the whole document.
            let error = document.expected("names with values");
            return Err(paths.notes.of("space").into_iter().fold(error, BadLine::with_advice));
        }
        paths.add(None, document)?;
    }
    Ok(paths.records.into_values().collect())
}

struct Paths<'n> {
    records: BTreeMap<Key, Record>,
    key_bytes: usize,
    notes: &'n mut Notes,
}

impl Paths<'_> {
    fn add(&mut self, path: Option<&str>, node: Node) -> Result<(), BadLine> {
        let (own, line) = (path.unwrap_or_default(), node.line);
        self.key_bytes += own.len();
        if self.key_bytes > KEY_BYTES_TOTAL_MAX {
            return Err(BadLine::new(line, format!("the keys have more than {KEY_BYTES_TOTAL_MAX} bytes")));
        }
        let members = match node.content {
            Content::Text(text) => return self.keep(Record::new(line, own.to_owned().into(), text.into())?),
            Content::Unsupported => return Err(node.expected(&format!("a value for {}", quote(own)))),
            Content::Null => Vec::new(),
            Content::Map(members) => members,
            Content::List(items) => (0_usize..).map(|index| index.to_string()).zip(items).collect(),
        };
        if members.is_empty() && path.is_some() {
            self.notes.add("empty", line, || {
                format!("names without a value, such as {}, are left out", quote(own))
            });
        }
        members.into_iter().try_for_each(|(name, member)| match path {
            Some(path) => self.add(Some(&format!("{path}/{name}")), member),
            None => self.add(Some(&name), member),
        })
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
