//! What a reader finds in the input: a key and its value, a bad line, or something that the user should know.

use std::fmt::{self, Display};

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;
use vaultdb_kv::{BadInput, Key, Value};

use crate::commands::output::show_key;

/// Of a key, a value or a name that a message repeats.
const QUOTED_BYTES_MAX: usize = 60;

#[derive(Debug)]
pub struct Record {
    /// Where it begins, from 1. If the input has no lines, its number.
    pub line: u64,
    pub key: Key,
    pub value: Value,
    /// It would never expire if it were imported.
    pub is_leased: bool,
}

impl Record {
    pub fn new(line: u64, key: Value, value: Value) -> Result<Self, BadLine> {
        if value.len() > VALUE_BYTES_MAX_MAX {
            return Err(BadLine::new(
                line,
                BadInput::ValueTooLarge { bytes: value.len(), limit: VALUE_BYTES_MAX_MAX },
            ));
        }
        Ok(Self { line, key: Key::new(key).map_err(|bad| BadLine::new(line, bad))?, value, is_leased: false })
    }

    pub fn with_prefix(self, prefix: &[u8]) -> Result<Self, BadLine> {
        let key = Key::new([prefix, self.key.as_bytes()].concat());
        Ok(Self { key: key.map_err(|bad| BadLine::new(self.line, bad))?, ..self })
    }

    pub fn bytes(&self) -> usize {
        self.key.as_bytes().len() + self.value.len()
    }
}

#[derive(Debug, thiserror::Error)]
pub struct BadLine {
    /// `None` if the fault is in the input as a whole.
    line: Option<u64>,
    reason: String,
}

impl BadLine {
    pub fn new(line: u64, reason: impl Display) -> Self {
        Self { line: Some(line), reason: reason.to_string() }
    }

    /// Adds a likely cause, or a way out.
    pub fn with_advice(self, advice: impl Display) -> Self {
        Self { reason: format!("{}; {advice}", self.reason), ..self }
    }

    /// The program that the file was written for would expand a variable in this line.
    pub fn of_variable(line: u64) -> Self {
        let reason = "variables such as $NAME and ${NAME} are not expanded: write the value itself, \
                      or give --keep-variables to store them as they are written";
        Self::new(line, reason)
    }

    pub fn everywhere(reason: impl Display) -> Self {
        Self { line: None, reason: reason.to_string() }
    }
}

impl Display for BadLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// What was left out because it is neither a key nor a value: the first case of each topic, so that the list stays short.
#[derive(Debug, Default)]
pub struct Notes(Vec<(&'static str, String)>);

impl Notes {
    pub fn add(&mut self, topic: &'static str, line: u64, text: impl FnOnce() -> String) {
        if self.0.iter().all(|(known, _)| *known != topic) {
            self.0.push((topic, format!("line {line}: {}", text())));
        }
    }

    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(_, text)| text.as_str())
    }
}

/// The start of `text` in quotes, safe for a terminal.
pub fn quote(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    let is_boundary = |end: &usize| text.get(*end).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (0..=text.len().min(QUOTED_BYTES_MAX)).rev().find(is_boundary).unwrap_or(0);
    let (shown, cut) = (show_key(&text[..end]), if end < text.len() { "…" } else { "" });
    match shown.starts_with('"') {
        true => format!("{shown}{cut}"),
        false => format!("\"{shown}\"{cut}"),
    }
}
