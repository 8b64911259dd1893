//! Makes records of ConfigMaps and Secrets, also within lists. It needs the whole input, since kubectl writes the kind of an object
//! after its data.
//!
//! Invariant: no object replaces a value of another one.

use std::collections::BTreeMap;
use std::io::Read;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use vaultdb_kv::Value;

use super::completeness::Completeness;
use super::flags::{Format, FormatArgs};
use super::json::is_json;
use super::record::{quote, BadLine, Record};
use super::sample::Sample;
use super::tree::{self, Content, Node};

pub fn read(
    input: impl Read,
    sample: &Sample,
    args: &FormatArgs,
    completeness: &Completeness,
) -> Result<Vec<Record>, BadLine> {
    let format = if is_json(sample) { Format::Json } else { Format::Yaml };
    let documents = tree::read(input, format, sample.skipped)?;
    let mut objects = Objects { with_names: args.with_names, ..Objects::default() };
    for document in documents.iter().filter(|document| !matches!(document.content, Content::Null)) {
        let next_page = document.get("metadata").and_then(|metadata| metadata.get("continue"));
        if let Some(token) = next_page.filter(|token| token.text() != Some("")) {
            completeness.refuse_part(token.line, "Kubernetes has more objects than this list holds")?;
        }
        objects.add(document, None)?;
    }
    if let Some((line, kind)) = objects.other_kind {
        if objects.records.is_empty() {
            return Err(BadLine::new(line, format!("expected a ConfigMap or a Secret, not {kind}")));
        }
        if args.format.is_none() {
            let advice = "give --format kubernetes to import only the ConfigMaps and Secrets";
            return Err(BadLine::new(line, format!("the kind {kind} cannot be imported: {advice}")));
        }
    }
    Ok(objects.records.into_values().collect())
}

#[derive(Default)]
struct Objects {
    with_names: bool,
    records: BTreeMap<Value, Record>,
    /// The first that was left out, with its line.
    other_kind: Option<(u64, String)>,
}

impl Objects {
    /// The items of a `ConfigMapList` do not repeat their kind.
    fn add(&mut self, object: &Node, kind_of_list: Option<&str>) -> Result<(), BadLine> {
        let kind = object.get("kind").and_then(Node::text).or(kind_of_list.filter(|kind| !kind.is_empty()));
        let kind = kind.ok_or_else(|| object.expected("an object of Kubernetes, which has a \"kind\""))?;
        match (kind, kind.strip_suffix("List").zip(object.get("items"))) {
            ("ConfigMap", _) => self.add_keys(object, "binaryData", "data"),
            ("Secret", _) => self.add_keys(object, "data", "stringData"),
            (_, Some((kind, items))) => match &items.content {
                Content::List(items) => items.iter().try_for_each(|item| self.add(item, Some(kind))),
                _ => Err(items.expected("a list")),
            },
            _ => {
                self.other_kind.get_or_insert_with(|| (object.line, quote(kind)));
                Ok(())
            }
        }
    }

    /// The keys are in two fields. As in a Secret, one in plain text wins.
    fn add_keys(&mut self, object: &Node, encoded: &str, plain: &str) -> Result<(), BadLine> {
        let name = object.get("metadata").and_then(|metadata| metadata.get("name")?.text());
        let prefix = match self.with_names {
            true => format!("{}/", name.ok_or_else(|| object.expected("metadata.name, for --with-names"))?),
            false => String::new(),
        };
        let mut own = BTreeMap::new();
        for field in [encoded, plain] {
            let Some(data) = object.get(field) else { continue };
            let Content::Map(members) = &data.content else { return Err(data.expected("keys and values")) };
            for (key, node) in members {
                own.insert(key, (node.line, value(key, node, field == encoded)?));
            }
        }
        for (key, (line, value)) in own {
            let key = Value::from(format!("{prefix}{key}"));
            let earlier = self.records.insert(key.clone(), Record::new(line, key.clone(), value.clone())?);
            if let Some(earlier) = earlier.filter(|earlier| earlier.value != value) {
                let advice = match self.with_names {
                    true => "import one namespace and kind at a time, with --add-prefix",
                    false => "give --with-names to put the name of each object before its keys",
                };
                let reason = format!("{} has another value in line {}: {advice}", quote(key), earlier.line);
                return Err(BadLine::new(line, reason));
            }
        }
        Ok(())
    }
}

fn value(key: &str, node: &Node, is_encoded: bool) -> Result<Value, BadLine> {
    let text = node.text().ok_or_else(|| node.expected(&format!("text or \"\" for {}", quote(key))))?;
    if !is_encoded {
        return Ok(text.to_owned().into());
    }
    // Kubernetes ignores the line breaks that the command `base64` inserts.
    let bytes = STANDARD.decode(text.replace(['\r', '\n'], ""));
    bytes.map(Value::from).map_err(|_| node.expected(&format!("base64 for {}", quote(key))))
}
