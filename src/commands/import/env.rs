//! Reads `.env` files: `KEY=value`, with quotes, `export` and comments. Variables are never expanded.
//!
//! Shells, Docker and Java read such lines too, each in its own way. Without `--format`, a line on which they disagree is
//! refused.

use std::io::BufRead;

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::completeness::Completeness;
use super::flags::{Format, FormatArgs};
use super::lines::{Lines, BYTE_ORDER_MARK, LINE_BREAKS};
use super::record::{BadLine, Record};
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
    keeps_variables: bool,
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
            keeps_variables: args.keep_variables,
            may_be_for_java: !has_export && !sample.is_named_env(),
            may_be_for_docker: !has_export,
            is_named_docker: sample.name().starts_with("docker") && !sample.name().contains("compose"),
        }
    }

    pub fn read(
        &mut self,
        lines: &mut Lines<impl BufRead>,
        completeness: &mut Completeness,
    ) -> Result<Option<Record>, BadLine> {
        loop {
            if let Some(record) = self.statement.read(lines)? {
                return Ok(Some(record));
            }
            let Some(text) = lines.read()? else { return Ok(None) };
            let (line, text) = (lines.number, text.trim_start_matches(BYTE_ORDER_MARK).trim_start());
            completeness.read_comment(line, text)?;
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let has_several = |(_, rest)| shell::first_value(rest).is_some_and(|(_, has_more)| has_more);
            if self.format == Format::Shell || (is_export(text) && split(text).is_some_and(has_several)) {
                self.statement = Statement::new(text, self.keeps_variables);
                continue;
            }
            let (name, rest) = split(text).ok_or_else(|| lines.error(explain(text)))?;
            let value = read_value(rest, lines, self.keeps_variables)?;
            if !self.is_format_given {
                self.check_other_readings(text, &value).map_err(|reason| BadLine::new(line, reason))?;
            }
            return Record::new(line, name.to_owned().into(), value.into()).map(Some);
        }
    }

    /// `value` has been read from the line `text`.
    fn check_other_readings(&self, text: &str, value: &str) -> Result<(), &'static str> {
        let (name, written) = text.trim_end_matches(LINE_BREAKS).split_once('=').unwrap_or_default();
        let is_quoted = written.trim_start().starts_with(['"', '\'']);
        if self.may_be_for_docker && !is_quoted && without_comment(written) != written {
            return Err("the # could begin a comment, or belong to the value: put the value in quotes, \
                        or give --format env for a comment, or --format docker to keep the whole line");
        }
        // Quotes and spaces are rarely meant as a part of the value, so they raise a doubt only in a file for Docker.
        if self.may_be_for_docker && self.is_named_docker && value != written && !name.contains([' ', '\t']) {
            return Err(
                "`docker run --env-file` keeps quotes and spaces: give --format docker or --format env",
            );
        }
        let has_escape = !is_quoted && value.contains('\\');
        if self.may_be_for_java && has_escape {
            return Err("Java reads a backslash as an escape: give --format properties or --format env");
        }
        let differs = |(first, has_more)| has_more || ((has_escape || is_export(text)) && first != value);
        if shell::first_value(written).is_some_and(differs) && !name.ends_with([' ', '\t']) {
            return Err(
                "a shell ends a value at a space, and has other escapes: give --format shell or --format env",
            );
        }
        Ok(())
    }
}

fn is_export(line: &str) -> bool {
    let rest = line.trim_start().strip_prefix("export").unwrap_or_default();
    rest.starts_with([' ', '\t']) && !rest.trim_start().starts_with('=')
}

/// `text` follows the equals sign.
fn read_value(text: &str, lines: &mut Lines<impl BufRead>, keeps_variables: bool) -> Result<String, BadLine> {
    match text.trim_start_matches([' ', '\t']).split_at_checked(1) {
        Some(("'", rest)) => read_quoted('\'', rest, lines, keeps_variables),
        Some(("\"", rest)) if is_windows_path(rest) => {
            Err(lines.error("in double quotes, \\n, \\r and \\t are escapes: put this path in single quotes"))
        }
        Some(("\"", rest)) => read_quoted('"', rest, lines, keeps_variables),
        _ => {
            let value = without_comment(text).trim_matches([' ', '\t', '\r', '\n']);
            if !keeps_variables && value.split('$').skip(1).any(is_variable) {
                return Err(BadLine::of_variable(lines.number));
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
    keeps_variables: bool,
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
            if c == '$' && quote == '"' && !keeps_variables && is_variable(chars.as_str()) {
                return Err(BadLine::of_variable(lines.number));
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
