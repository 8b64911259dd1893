//! Recognizes JSON in the sample, and what its outermost values are.

use super::scanner::Scanner;
use crate::commands::import::flags::{Format, FormatArgs};
use crate::commands::import::record::BadLine;
use crate::commands::import::sample::Sample;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// Each object is a record.
    Lines,
    /// Each array holds records.
    Array,
    /// One object, whose names are the keys.
    Object,
    /// Each object has records in `kvs`.
    EtcdAnswer,
}

/// A key such as `{user}:1` may begin a CSV file.
pub fn is_json(sample: &Sample) -> bool {
    let text = sample.text().trim_start();
    if sample.has_extension(&["json", "jsonc", "jsonl", "ndjson"]) && text.starts_with(['{', '[', '/', '#']) {
        return true;
    }
    // The keys of a table may look like comments.
    if sample.has_extension(&["csv", "tsv"]) && text.starts_with('/') {
        return false;
    }
    let mut visible = visible_chars(text);
    match (visible.next(), visible.next(), visible.next()) {
        (Some('{' | '['), Some('"' | '\'' | '{' | '[') | None, _) => true,
        (Some('{'), Some('}'), None) | (Some('['), Some(']'), None) => true,
        _ => matches!(sample.content().next().map(str::trim), Some("{" | "[")),
    }
}

/// Leaves out white space, and the comments of JSON.
fn visible_chars(mut rest: &str) -> impl Iterator<Item = char> + '_ {
    std::iter::from_fn(move || loop {
        rest = rest.trim_start();
        let line = rest.strip_prefix("//").and_then(|comment| comment.split_once(['\r', '\n']));
        if let Some((_, after)) = line.or_else(|| rest.strip_prefix("/*")?.split_once("*/")) {
            rest = after;
            continue;
        }
        let next = rest.chars().next()?;
        rest = &rest[next.len_utf8()..];
        return Some(next);
    })
}

/// The system that has wrapped the keys in an object of its own, if any.
pub fn wrapper(sample: &Sample, args: &FormatArgs) -> Option<Format> {
    let mut first = FirstObject::default();
    let is_cut_off = first.scan(Scanner::new(sample.text().as_bytes(), 0)).is_err();
    let has = |name| first.has(name, |_| true);
    let has_parts = ["data", "binarydata", "stringdata", "items"]
        .iter()
        .any(|name| first.has(name, |start| matches!(start, b'{' | b'[')));
    // kubectl writes the kind after the data, and so perhaps after the sample.
    let has_keys = first.kind.as_deref().map_or(is_cut_off, |kind| {
        matches!(kind, "ConfigMap" | "Secret" | "List" | "ConfigMapList" | "SecretList")
    });
    if args.has_columns() {
        None
    } else if has("apiversion") && has_keys && (has_parts || first.has("metadata", |start| start == b'{')) {
        Some(Format::Kubernetes)
    } else {
        (has("request_id") && has("lease_duration") && has("data")).then_some(Format::Vault)
    }
}

impl Shape {
    pub fn detect(sample: &Sample, args: &FormatArgs) -> Self {
        let mut first = FirstObject::default();
        // The sample may end anywhere, and the reader reports what is wrong.
        let _ = first.scan(Scanner::new(sample.text().as_bytes(), 0));
        let is_etcd = first.has("kvs", |start| start == b'[') || first.has_etcd_header;
        match args.format {
            _ if Scanner::new(sample.text().as_bytes(), 0).peek().is_ok_and(|first| first == Some(b'[')) => {
                Self::Array
            }
            Some(Format::Json) if !args.has_columns() => Self::Object,
            None | Some(Format::Etcd) if is_etcd => Self::EtcdAnswer,
            None if !args.has_columns() && !first.is_record() => Self::Object,
            _ => Self::Lines,
        }
    }
}

#[derive(Default)]
struct FirstObject {
    /// Each name in lower case, with the first byte of its value.
    members: Vec<(String, u8)>,
    has_etcd_header: bool,
    kind: Option<String>,
    spans_lines: bool,
    is_followed: bool,
}

impl FirstObject {
    fn scan(&mut self, mut scanner: Scanner<&[u8]>) -> Result<(), BadLine> {
        scanner.open(b'{', "")?;
        let line = scanner.line;
        while let Some(name) = scanner.name()? {
            self.spans_lines |= scanner.line > line;
            let start = scanner.peek()?.unwrap_or_default();
            self.members.push((name.to_lowercase(), start));
            let value = scanner.value()?;
            self.has_etcd_header |=
                name == "header" && start == b'{' && value.text().contains("\"cluster_id\"");
            if name == "kind" {
                self.kind = Some(value.text().to_owned());
            }
        }
        self.is_followed = scanner.peek()? == Some(b'{');
        Ok(())
    }

    fn has(&self, name: &str, starts_well: impl Fn(u8) -> bool) -> bool {
        self.members.iter().any(|(member, start)| member == name && starts_well(*start))
    }

    /// Also if it is a faulty one, which must not pass as an object of keys.
    fn is_record(&self) -> bool {
        let has_any = |names: &[&str]| names.iter().any(|name| self.has(name, |_| true));
        let has_number = |name: &&str| self.has(name, |start| start.is_ascii_digit());
        let has_key = has_any(&["key", "key_base64"]);
        if self.is_followed || (has_key && ["revision", "mod_revision", "flags"].iter().any(has_number)) {
            return true;
        }
        let is_failed_export = self.members.len() == 1 && has_any(&["error"]);
        let is_page = self.has("items", |start| start == b'[') && has_any(&["next", "revision"]);
        !self.spans_lines && (has_key || has_any(&["value", "value_base64"]) || is_failed_export || is_page)
    }
}
