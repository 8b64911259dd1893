//! What commands print: results on standard output, remarks on standard error.
//!
//! Invariant: a terminal gets no control character from a key, a value or a name. A pipe gets every byte.

use std::borrow::Cow;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::LazyLock;

use anstream::{AutoStream, ColorChoice};
use clap::builder::styling::Style;
use clap::ValueEnum;
use jiff::tz::TimeZone;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;

use crate::escape::{escape_bytes, escape_text, is_misleading};
use crate::failure::Failure;

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
/// Only on a terminal, and not with `NO_COLOR`.
static HAS_COLORS: LazyLock<bool> = LazyLock::new(|| AutoStream::choice(&io::stdout()) != ColorChoice::Never);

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

    /// As [`Output::print`], with any number of lines.
    pub fn print_lines(
        self,
        lines: impl Iterator<Item = String>,
        json: &impl Serialize,
    ) -> Result<(), Failure> {
        match self {
            Output::Text => print(lines.map(|line| line + "\n").collect::<String>()),
            Output::Json => self.print("", json),
        }
    }

    /// As [`Output::print`], with text for [`print_painted`].
    pub fn print_painted(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        match self {
            Output::Text => print_painted(&format!("{text}\n")).map(drop),
            Output::Json => self.print(text, json),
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
    write(&for_stdout(bytes.as_ref()))
}

/// Like [`print_part`], but keeps colors. So the caller must escape all that it has not written itself.
pub fn print_painted(text: &str) -> Result<bool, Failure> {
    write(text.as_bytes())
}

pub fn paint(style: Style, text: &str) -> String {
    match *HAS_COLORS && !text.is_empty() {
        true => format!("{style}{text}{style:#}"),
        false => text.to_owned(),
    }
}

/// Whether standard output is one.
pub fn is_terminal() -> bool {
    *IS_TERMINAL
}

pub fn for_stdout(bytes: &[u8]) -> Cow<'_, [u8]> {
    match is_terminal() {
        true => escape_bytes(bytes).into_bytes().into(),
        false => bytes.into(),
    }
}

fn write(bytes: &[u8]) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::Other(format!("cannot write to standard output: {error}"))),
    }
}

/// Quotes bytes for a command line that the user can paste into any POSIX shell.
///
/// This never uses `$'…'`: dash takes it for a `$` and plain text, so the command would succeed with another key.
pub fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.:,".contains(byte);
    let is_unsafe = |character: char| character.is_control() || is_misleading(character);
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(is_unsafe) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => printf_word(bytes),
    }
}

/// Quotes bytes that are unsafe to print. The shell's `printf` restores them from octal escapes.
fn printf_word(bytes: &[u8]) -> String {
    let escape = |&byte: &u8| match byte.is_ascii_alphanumeric() || byte == b'/' {
        true => char::from(byte).to_string(),
        false => format!(r"\{byte:03o}"),
    };
    // `$(…)` drops trailing newlines, so they are written after it.
    let line_ends = bytes.iter().rev().take_while(|byte| **byte == b'\n').count();
    let format = String::from_iter(bytes[..bytes.len() - line_ends].iter().map(escape));
    format!("\"$(printf '{format}'){}\"", "\n".repeat(line_ends))
}

pub fn remark(text: &str) {
    // There is nowhere to report this error.
    let _ = writeln!(io::stderr(), "vaultdb: {}", escape_text(text));
}

/// Whether somebody can see a question and answer it.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && is_terminal()
}

/// `action` completes "Type yes to …".
pub fn confirm(action: &str) -> Result<bool, Failure> {
    print(format!("Type yes to {action}: "))?;
    let mut answer = String::new();
    Ok(io::stdin().read_line(&mut answer).is_ok() && answer.trim() == "yes")
}

/// Asks on a terminal, unless `--yes` was given.
pub fn confirm_unless(yes: bool, action: &str) -> Result<(), Failure> {
    match yes || !can_ask() || confirm(action)? {
        true => Ok(()),
        false => Err(Failure::Other("not confirmed: nothing was changed".into())),
    }
}

/// The fields of a node's answer that are shown as text. Its strings are escaped, so they are fit for [`print_painted`].
pub fn for_text<T: DeserializeOwned>(answer: &Value) -> Result<T, Failure> {
    T::deserialize(with_safe_strings(answer))
        .map_err(|error| Failure::Other(format!("the response is not the status of a node: {error}")))
}

fn with_safe_strings(value: &Value) -> Value {
    match value {
        Value::String(text) => show_key(text.as_bytes()).into(),
        Value::Array(items) => items.iter().map(with_safe_strings).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, field)| (name, with_safe_strings(field))).collect()
        }
        other => other.clone(),
    }
}

pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn count_keys(keys: u64) -> String {
    count(keys, "key")
}

/// In the time zone of this machine, as `--from` and `--to` take it.
pub fn show_time(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or(Timestamp::MAX);
    time.to_zoned_datetime(TimeZone::system()).strftime("%F %T").to_string()
}

/// A key as it is, or in quotes with escapes if it could break the line, or control or mislead a terminal.
pub fn show_key(key: &[u8]) -> String {
    let is_unsafe = |character: char| character.is_control() || (is_misleading(character) && is_terminal());
    match std::str::from_utf8(key) {
        Ok(text) if !text.starts_with('"') && !text.contains(is_unsafe) => text.to_owned(),
        _ => format!("\"{}\"", key.escape_ascii()),
    }
}

/// Its two largest units, rounded down: `1h30m`.
pub fn show_duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let units =
        [(seconds / 86_400, 'd'), (seconds / 3_600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let largest = units.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    match seconds {
        0 => "0s".to_owned(),
        _ => largest.map(|(count, unit)| format!("{count}{unit}")).collect(),
    }
}

/// With tenths while they matter.
pub fn show_seconds(seconds: f64) -> String {
    match seconds < 10.0 {
        true => format!("{seconds:.1}s"),
        false => show_duration((seconds * 1_000.0) as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_word_as_its_bytes() {
        let texts = [
            "",
            "app/",
            "a b",
            "münchen/",
            "bob's",
            r#"a"b\n"#,
            "$HOME`x`*~!",
            "-%s\t1",
            "a\n\n",
            "\u{202e}",
        ];
        let all_bytes = Vec::from_iter(1..=u8::MAX);
        for bytes in texts.map(str::as_bytes).into_iter().chain([&all_bytes[..]]) {
            let word = shell_word(bytes);
            assert_eq!(escape_text(&word), word);
            for shell in ["sh", "bash"] {
                let script = format!("printf '<%s>' {word}");
                let output =
                    std::process::Command::new(shell).args(["-c", &script]).output().expect("a shell");
                assert_eq!(output.stdout, [b"<", bytes, b">"].concat(), "{shell}: {word}");
            }
        }
        assert_eq!(shell_word("münchen/".as_bytes()), "'münchen/'");
    }

    #[test]
    fn durations_are_short_and_never_too_long() {
        let shown = [999, 59_999, 60_000, 5_459_000, 2_592_059_000].map(show_duration);
        assert_eq!(shown, ["0s", "59s", "1m", "1h30m", "30d"]);
    }
}
