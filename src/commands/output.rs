//! What commands print: results on standard output, remarks on standard error.

use std::io::{self, ErrorKind, Write};

use clap::ValueEnum;
use serde::Serialize;

use crate::failure::Failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Text,
    Json,
}

impl Output {
    /// Prints one of the two as a line.
    pub fn print(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        match self {
            Output::Text => print(format!("{text}\n")),
            Output::Json => print(to_json(json) + "\n"),
        }
    }
}

pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("results have only strings as names")
}

/// A reader that has closed its end, such as `head`, has seen enough. A full disk is a failure.
pub fn print(bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
    print_part(bytes).map(drop)
}

/// Like [`print()`], and returns whether the reader wants more.
pub fn print_part(bytes: impl AsRef<[u8]>) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes.as_ref()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::Other(format!("cannot write to standard output: {error}"))),
    }
}

pub fn remark(text: &str) {
    // There is nowhere to report this error.
    let _ = writeln!(io::stderr(), "vaultdb: {text}");
}

/// `action` completes "Type yes to …".
pub fn confirm(action: &str) -> Result<bool, Failure> {
    print(format!("Type yes to {action}: "))?;
    let mut answer = String::new();
    Ok(io::stdin().read_line(&mut answer).is_ok() && answer.trim() == "yes")
}

pub fn count_keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// A key as it is, or in quotes with escapes if it could break the line or control the terminal.
pub fn show_key(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.starts_with('"') && !text.contains(char::is_control) => text.to_owned(),
        _ => format!("\"{}\"", key.escape_ascii()),
    }
}
