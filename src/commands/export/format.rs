//! The text of an export.
//!
//! Invariant: `import` reads back the same bytes. A key for which that does not hold is an error. Only a complete export has
//! the mark of its end, so `import` refuses one that was stopped or cut off.

use std::borrow::Cow;
use std::str::from_utf8;

use clap::ValueEnum;
use serde_json::json;
use vaultdb_client::Item;

use crate::commands::import::completeness::{EXPORT_END, EXPORT_START};
use crate::commands::import::csv::formula::{escape, ESCAPE, ESCAPED_COLUMN};
use crate::commands::import::csv::header::are_names;
use crate::commands::import::env::{is_name, is_windows_path};
use crate::commands::output::to_json;
use crate::commands::programs::variables::variable_name;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    #[value(alias = "jsonl")]
    Ndjson,
    Csv,
    #[value(alias = "dotenv")]
    Env,
    Json,
}

impl Format {
    /// The end of the last line, before which the mark of the end belongs.
    fn after_mark(self) -> &'static str {
        match self {
            Self::Ndjson => "}\n",
            Self::Csv => "\n",
            Self::Env | Self::Json => "",
        }
    }
}

pub struct Writer {
    format: Format,
    is_empty: bool,
    pub unwritten: String,
    /// Keys that were left out, because an import would make them permanent.
    pub leased: u64,
    /// The first name in a .env file that a shell would take for a command.
    pub unfit_name: Option<String>,
}

impl Writer {
    pub fn new(format: Format) -> Self {
        let unwritten = match format {
            Format::Csv => format!("key,value,{ESCAPED_COLUMN},{EXPORT_END}\n"),
            Format::Json => "{".into(),
            Format::Env => format!("# {EXPORT_START}\n"),
            Format::Ndjson => String::new(),
        };
        Self { format, is_empty: true, unwritten, leased: 0, unfit_name: None }
    }

    /// # Errors
    /// Why the format cannot hold this key.
    pub fn add(&mut self, item: &Item) -> Result<(), &'static str> {
        let text = || match (from_utf8(&item.key), from_utf8(item.value.as_deref().unwrap_or_default())) {
            (Ok(key), Ok(value)) => Ok((key, value)),
            _ => Err("this format holds only text in UTF-8: use --format ndjson"),
        };
        self.unwritten += &match self.format {
            _ if item.key.is_empty() => return Err("nothing is left of it with --strip-prefix"),
            Format::Ndjson => to_json(item) + "\n",
            _ if item.lease.is_some() => {
                self.leased += 1;
                return Ok(());
            }
            Format::Csv => text().map(|(key, value)| csv_row(key, value))?,
            Format::Env => {
                let (key, value) = text()?;
                let line = env_line(key, value)?;
                if variable_name(key.as_bytes()) != key {
                    self.unfit_name.get_or_insert_with(|| key.to_owned());
                }
                line
            }
            Format::Json => {
                let (key, value) = text()?;
                format!("{}\n  {}: {}", if self.is_empty { "" } else { "," }, to_json(&key), to_json(&value))
            }
        };
        if self.is_empty && self.format == Format::Ndjson {
            self.add_mark(&format!(",\"{EXPORT_START}\":true"));
        }
        self.is_empty = false;
        Ok(())
    }

    /// Takes the text that can be written before it is known which key is the last.
    pub fn take_ready(&mut self) -> String {
        let held_back = self.unwritten.split_off(self.mark_offset());
        std::mem::replace(&mut self.unwritten, held_back)
    }

    pub fn end(&mut self) {
        match self.format {
            Format::Ndjson | Format::Csv if self.is_empty => {}
            Format::Ndjson => self.add_mark(&format!(",\"{EXPORT_END}\":true")),
            Format::Csv => self.add_mark("true"),
            Format::Env => self.add_mark(&format!("# {EXPORT_END}\n")),
            Format::Json => self.add_mark("\n}\n"),
        }
    }

    fn add_mark(&mut self, mark: &str) {
        self.unwritten.insert_str(self.mark_offset(), mark);
    }

    fn mark_offset(&self) -> usize {
        self.unwritten.len().saturating_sub(self.format.after_mark().len())
    }

    /// Ends with something that is not valid, so that a part does not pass for the whole.
    pub fn fail(&mut self, reason: &str) {
        self.unwritten += &match self.format {
            Format::Ndjson => format!("{}\n", json!({ "error": reason })),
            Format::Csv => "\"the export is incomplete\n".into(),
            Format::Env => "EXPORT_IS_INCOMPLETE='\n".into(),
            Format::Json => "\n".into(),
        };
    }
}

fn csv_row(key: &str, value: &str) -> String {
    let (mut safe_key, safe_value) = (escape(key), escape(value));
    // An import would take the row for a second header.
    if are_names(&safe_key, &safe_value) {
        safe_key.insert(0, ESCAPE);
    }
    let escaped = match (safe_key != key, safe_value != value) {
        (true, true) => "key value",
        (true, false) => "key",
        (false, true) => "value",
        (false, false) => "",
    };
    format!("{},{},{escaped},\n", csv_cell(&safe_key), csv_cell(&safe_value))
}

fn csv_cell(text: &str) -> Cow<'_, str> {
    match text.contains([',', ';', '\t', '"', '\r', '\n'])
        || text.starts_with(['#', '\u{feff}'])
        || text.trim() != text
    {
        true => format!("\"{}\"", text.replace('"', "\"\"")).into(),
        false => text.into(),
    }
}

/// A shell that reads the line expands nothing in the value.
fn env_line(key: &str, value: &str) -> Result<String, &'static str> {
    if !is_name(key) {
        return Err("a name in a .env file has only letters, digits and _ . / -: use another --format");
    }
    if value.contains('\0') {
        return Err("a .env file cannot hold a zero byte: use another --format");
    }
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "_./:@%+-".contains(c)) {
        return Ok(format!("{key}={value}\n"));
    }
    if !value.contains(['\'', '\r']) {
        return Ok(format!("{key}='{value}'\n"));
    }
    let escaped =
        ['\\', '"', '$', '`'].iter().fold(value.to_owned(), |text, c| text.replace(*c, &format!("\\{c}")));
    match escaped.replace('\r', "\\r") {
        escaped if is_windows_path(&escaped) => {
            Err("its carriage return would look like a path: use another --format")
        }
        escaped => Ok(format!("{key}=\"{escaped}\"\n")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;
    use crate::commands::import::flags::FormatArgs;
    use crate::commands::import::records::Records;

    type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

    const SEEDS: u64 = 1_500;
    const FORMATS: [Format; 4] = [Format::Ndjson, Format::Csv, Format::Env, Format::Json];
    const PARTS: [&str; 36] = [
        "a", "C:", "n", "1", "é", "😀", "/", "sep", "key", "Value", "name", "error", "export", " ", "\t",
        "\r", "\n", ",", ";", "\"", "'", "`", "\\", "=", "+", "-", "@", "#", "$", "{", "[", ": ", "|", "\0",
        "\u{feff}", "\u{a0}",
    ];

    fn item(key: &[u8], value: &[u8]) -> Item {
        Item { key: key.to_vec().into(), value: Some(value.to_vec().into()), revision: 1, lease: None }
    }

    fn random(rng: &mut fastrand::Rng, parts: &[&str], count_min: usize) -> Vec<u8> {
        let mut bytes: Vec<u8> =
            (0..rng.usize(count_min..5)).flat_map(|_| parts[rng.usize(..parts.len())].bytes()).collect();
        bytes.extend((rng.u8(..20) == 0).then_some(0xff));
        bytes
    }

    /// The pairs that the format holds, and their export.
    fn export(format: Format, seed: u64) -> (Pairs, Writer) {
        let (mut rng, mut writer) = (fastrand::Rng::with_seed(seed), Writer::new(format));
        let key_parts = if seed.is_multiple_of(2) { &PARTS[..] } else { &PARTS[2..13] };
        let mut pairs: Pairs = (0..rng.usize(..6))
            .map(|_| (random(&mut rng, key_parts, 1), random(&mut rng, &PARTS, 0)))
            .collect();
        pairs.retain(|key, value| {
            let is_held = writer.add(&item(key, value)).is_ok();
            let is_text = from_utf8(key).is_ok() && from_utf8(value).is_ok();
            let is_plain = is_text
                && key.iter().all(u8::is_ascii_alphanumeric)
                && !value.contains(&0)
                && !value.starts_with(b"C:\r");
            assert!(
                is_held || (format != Format::Ndjson && !is_text) || (format == Format::Env && !is_plain)
            );
            is_held
        });
        (pairs, writer)
    }

    fn import(text: &str, args: &FormatArgs) -> Result<Pairs, String> {
        let records =
            Records::new(text.as_bytes(), Path::new("-"), args).map_err(|error| error.to_string())?;
        let pairs = records
            .map(|record| record.map(|record| (record.key.as_bytes().to_vec(), record.value.to_vec())));
        pairs.collect::<Result<_, _>>().map_err(|error| error.to_string())
    }

    #[test]
    fn every_export_is_imported_unchanged() {
        let as_json = FormatArgs { format: ValueEnum::from_str("json", false).ok(), ..FormatArgs::default() };
        for (format, seed) in
            FORMATS.into_iter().flat_map(|format| (0..SEEDS).map(move |seed| (format, seed)))
        {
            let (pairs, mut writer) = export(format, seed);
            writer.end();
            let text = writer.unwritten;
            let imported = match import(&text, &FormatArgs::default()) {
                Err(error) if format == Format::Json && error.contains("could be one record") => {
                    import(&text, &as_json)
                }
                imported => imported,
            };
            assert_eq!(imported, Ok(pairs), "{format:?}, seed {seed}: {text:?}");
        }
    }

    #[test]
    fn no_failed_export_is_imported() {
        for (format, seed) in FORMATS.into_iter().flat_map(|format| (0..100).map(move |seed| (format, seed)))
        {
            let (_, mut writer) = export(format, seed);
            writer.fail("no leader");
            assert!(import(&writer.unwritten, &FormatArgs::default()).is_err(), "{:?}", writer.unwritten);
        }
    }

    #[test]
    fn no_export_that_is_cut_off_gives_other_keys_than_the_whole() {
        for (format, seed) in FORMATS.into_iter().flat_map(|format| (0..40).map(move |seed| (format, seed))) {
            let (pairs, mut writer) = export(format, seed);
            let mut text = writer.take_ready();
            writer.end();
            text += &writer.unwritten;
            for (end, _) in text.char_indices() {
                let imported = import(&text[..end], &FormatArgs::default()).unwrap_or_default();
                assert!(imported.is_empty() || imported == pairs, "{:?}", &text[..end]);
            }
        }
    }

    #[test]
    fn no_cell_begins_like_a_formula() {
        assert_eq!(csv_row("=a", "-1"), "'=a,'-1,key value,\n");
        assert_eq!(csv_row("a", "b;@c"), "a,\"b;'@c\",value,\n");
        assert_eq!(csv_row("a", "1-2"), "a,1-2,,\n");
        for seed in 0..SEEDS {
            let text = export(Format::Csv, seed).1.unwritten;
            // As a spreadsheet that expects semicolons or tabs splits it.
            let mut cells =
                text.split([';', '\t', '\r', '\n']).map(|cell| cell.trim_start_matches([' ', '"']));
            assert!(!cells.any(|cell| cell.starts_with(['=', '+', '-', '@'])), "{text:?}");
        }
    }

    #[test]
    fn a_shell_reads_the_same_values() {
        for value in ["plain", "", "a b", "~", "it's $HOME `id` \"x\" \\n", "two\nlines #1", "$(id)"] {
            let script = env_line("A", value).expect("it is text") + "printf %s \"$A\"";
            let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("sh runs");
            assert_eq!(from_utf8(&output.stdout), Ok(value));
        }
    }

    #[test]
    fn only_ndjson_has_keys_with_a_lease() {
        for format in FORMATS {
            let mut writer = Writer::new(format);
            writer
                .add(&Item { lease: vaultdb_kv::LeaseId::new(7), ..item(b"lock", b"1") })
                .expect("it is text");
            let is_kept = format == Format::Ndjson;
            assert_eq!((writer.unwritten.contains("lock"), writer.leased), (is_kept, u64::from(!is_kept)));
        }
    }
}
