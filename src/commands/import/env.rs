//! Reads `.env` files: `KEY=value`, with quotes, `export` and comments. Variables are never expanded.
//!
//! Shells, Docker and Java read such lines too, each in its own way. Without `--format`, a line on which they disagree is
//! noted, or refused if the input hints at one of them.

use std::io::BufRead;

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::flags::{Format, FormatArgs};
use super::lines::{Lines, BYTE_ORDER_MARK, LINE_BREAKS};
use super::properties::has_java_escape;
use super::record::{BadLine, Notes, Record};
use super::sample::Sample;
use super::shell::{self, Statement};

/// Wider than the names of a shell, so that keys such as `app/db.host` fit.
pub fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_./-".contains(c))
}

/// The name, and all that follows the equals sign.
pub fn split(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once('=')?;
    let name = name.trim();
    let exported = name.strip_prefix("export").filter(|name| name.starts_with([' ', '\t']));
    Some((exported.map_or(name, str::trim_start), rest)).filter(|(name, _)| is_name(name))
}

pub struct Env {
    /// `Env` or `Shell`.
    pub format: Format,
    /// What is left of a line that is read as a shell does.
    statement: Statement,
    is_format_given: bool,
    /// Neither the name of the file nor a line rules this program out.
    may_be_for_java: bool,
    may_be_for_docker: bool,
    /// As in `docker.env`. Compose reads such a file as `.env`, but `docker run` does not.
    is_named_docker: bool,
}

impl Env {
    pub fn new(format: Format, sample: &Sample, args: &FormatArgs) -> Self {
        let has_export = sample.content().any(is_export);
        Self {
            format,
            statement: Statement::default(),
            is_format_given: args.format.is_some(),
            may_be_for_java: !has_export && !sample.is_named_env(),
            may_be_for_docker: !has_export,
            is_named_docker: sample.name().starts_with("docker") && !sample.name().contains("compose"),
        }
    }

    pub fn read(
        &mut self,
        lines: &mut Lines<impl BufRead>,
        notes: &mut Notes,
    ) -> Result<Option<Record>, BadLine> {
        loop {
            if let Some(record) = self.statement.read(lines, notes)? {
                return Ok(Some(record));
            }
            let Some(text) = lines.read()? else { return Ok(None) };
            let (line, text) = (lines.number, text.trim_start_matches(BYTE_ORDER_MARK).trim_start());
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let has_several = |(_, rest)| shell::first_value(rest).is_some_and(|(_, has_more)| has_more);
            if self.format == Format::Shell || (is_export(text) && split(text).is_some_and(has_several)) {
                self.statement = Statement::new(text);
                continue;
            }
            let (name, rest) = split(text).ok_or_else(|| lines.error(explain(text)))?;
            let value = read_value(rest, lines, notes)?;
            if !self.is_format_given {
                self.check_other_readings(line, text, &value, notes)?;
            }
            return Record::new(line, name.to_owned().into(), value.into()).map(Some);
        }
    }

    /// `value` has been read from the line `text`.
    fn check_other_readings(
        &self,
        line: u64,
        text: &str,
        value: &str,
        notes: &mut Notes,
    ) -> Result<(), BadLine> {
        let (name, written) = text.trim_end_matches(LINE_BREAKS).split_once('=').unwrap_or_default();
        let is_quoted = written.trim_start().starts_with(['"', '\'']);
        let mut doubt = |format: &'static str, how: &str, is_likely: bool| {
            let reason = format!("{how}: give --format {format} or --format env");
            if is_likely {
                return Err(BadLine::new(line, reason));
            }
            notes.add(format, line, || format!("this is read as .env, but {reason}"));
            Ok(())
        };
        let has_escape = !is_quoted && value.contains('\\');
        if self.may_be_for_java && !is_quoted && (has_escape || value != written.trim_start()) {
            doubt(
                "properties",
                "Java reads a backslash as an escape, and keeps the end of a line",
                has_java_escape(value),
            )?;
        }
        // Nobody writes quotes around a value for `docker run`, so they alone raise no doubt.
        let may_be_meant = self.is_named_docker || !is_quoted;
        if self.may_be_for_docker && may_be_meant && value != written && !name.contains([' ', '\t']) {
            doubt(
                "docker",
                "`docker run --env-file` keeps quotes, comments and spaces",
                self.is_named_docker,
            )?;
        }
        let differs = |(first, has_more)| has_more || ((has_escape || is_export(text)) && first != value);
        if shell::first_value(written).is_some_and(differs) && !name.ends_with([' ', '\t']) {
            doubt("shell", "a shell reads another value", false)?;
        }
        Ok(())
    }
}

fn is_export(line: &str) -> bool {
    let rest = line.trim_start().strip_prefix("export").unwrap_or_default();
    rest.starts_with([' ', '\t']) && !rest.trim_start().starts_with('=')
}

/// `text` follows the equals sign.
fn read_value(text: &str, lines: &mut Lines<impl BufRead>, notes: &mut Notes) -> Result<String, BadLine> {
    match text.trim_start_matches([' ', '\t']).split_at_checked(1) {
        Some(("'", rest)) => read_quoted('\'', rest, lines, notes),
        Some(("\"", rest)) if is_windows_path(rest) => {
            Err(lines.error("in double quotes, \\n, \\r and \\t are escapes: put this path in single quotes"))
        }
        Some(("\"", rest)) => read_quoted('"', rest, lines, notes),
        _ => {
            let value = without_comment(text).trim_matches([' ', '\t', '\r', '\n']);
            if value.split('$').skip(1).any(is_variable) {
                notes.add_variable(lines.number);
            }
            Ok(value.to_owned())
        }
    }
}

/// `text` follows a dollar sign.
fn is_variable(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c))
}

fn explain(line: &str) -> &'static str {
    match line {
        _ if line.starts_with('[') => {
            "sections, as in TOML and INI, are not supported: make them part of the keys"
        }
        _ if line.contains('=') => {
            "a name in a .env file has only letters, digits and _ . / - (see --format)"
        }
        _ => "expected KEY=value, as in a .env file; put a value of several lines in quotes (see --format)",
    }
}

/// A comment needs a space before it: `COLOR=#fff` has none.
fn without_comment(text: &str) -> &str {
    let comment = text.match_indices('#').find(|(at, _)| text[..*at].ends_with([' ', '\t']));
    comment.map_or(text, |(at, _)| &text[..at])
}

/// Such as `C:\temp`, which programs that read `.env` files disagree about.
pub fn is_windows_path(text: &str) -> bool {
    let single = text.replace("\\\\", "");
    matches!(text.as_bytes(), [drive, b':', b'\\', next, ..] if drive.is_ascii_alphabetic() && next.is_ascii_alphanumeric())
        && ["\\n", "\\r", "\\t"].iter().any(|escape| single.contains(escape))
}

/// `text` follows the opening quote. Line breaks within the value become `\n`.
fn read_quoted(
    quote: char,
    text: &str,
    lines: &mut Lines<impl BufRead>,
    notes: &mut Notes,
) -> Result<String, BadLine> {
    let (line, mut text, mut value) = (lines.number, text.to_owned(), String::new());
    while value.len() <= VALUE_BYTES_MAX_MAX {
        let mut chars = text.trim_end_matches(LINE_BREAKS).chars();
        while let Some(c) = chars.next() {
            if c == quote {
                let rest = chars.as_str().trim_start();
                if rest.is_empty() || rest.starts_with('#') {
                    return Ok(value);
                }
                let reason = "text follows the closing quote: write a quote within double quotes as \\\" (see --format)";
                return Err(BadLine::new(line, reason));
            }
            if c == '$' && quote == '"' && is_variable(chars.as_str()) {
                notes.add_variable(line);
            }
            let escaped = chars.clone().next().filter(|_| c == '\\' && quote == '"').and_then(unescape);
            if escaped.is_some() {
                chars.next();
            }
            value.push(escaped.unwrap_or(c));
        }
        value.push('\n');
        let Some(next) = lines.read()? else { break };
        text = next;
    }
    Err(BadLine::new(line, "a quote is not closed"))
}

fn unescape(c: char) -> Option<char> {
    match c {
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        '"' | '\\' | '$' | '`' => Some(c),
        _ => None,
    }
}
