//! Reads `.env` files: `KEY=value`, with quotes, `export` and comments. Variables are never expanded.

use std::io::BufRead;

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::lines::{Lines, BYTE_ORDER_MARK, LINE_BREAKS};
use super::record::{BadLine, Notes, Record};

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

pub fn read(lines: &mut Lines<impl BufRead>, notes: &mut Notes) -> Result<Option<Record>, BadLine> {
    while let Some(text) = lines.read()? {
        let (line, text) = (lines.number, text.trim_start_matches(BYTE_ORDER_MARK).trim_start());
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let (name, rest) = split(text).ok_or_else(|| lines.error(explain(text)))?;
        let (value, may_expand) = match rest.trim_start_matches([' ', '\t']).split_at_checked(1) {
            Some(("'", rest)) => (read_quoted('\'', rest, lines)?, false),
            Some(("\"", rest)) if is_windows_path(rest) => {
                let reason = "in double quotes, \\n, \\r and \\t are escapes: put this path in single quotes";
                return Err(lines.error(reason));
            }
            Some(("\"", rest)) => (read_quoted('"', rest, lines)?, !rest.contains("\\$")),
            _ => (without_comment(rest).trim_matches([' ', '\t', '\r', '\n']).to_owned(), true),
        };
        if may_expand && value.contains("${") {
            notes.add("variable", line, || "variables such as ${NAME} are stored as they are written".into());
        }
        return Record::new(line, name.to_owned().into(), value.into()).map(Some);
    }
    Ok(None)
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
fn read_quoted(quote: char, text: &str, lines: &mut Lines<impl BufRead>) -> Result<String, BadLine> {
    let (line, mut text, mut value) = (lines.number, text.to_owned(), String::new());
    while value.len() <= VALUE_BYTES_MAX_MAX {
        let mut chars = text.trim_end_matches(LINE_BREAKS).chars();
        while let Some(c) = chars.next() {
            if c == quote {
                let rest = chars.as_str().trim_start();
                if rest.is_empty() || rest.starts_with('#') {
                    return Ok(value);
                }
                let reason = "text follows the closing quote: write a quote within double quotes as \\\"";
                return Err(BadLine::new(line, reason));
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
