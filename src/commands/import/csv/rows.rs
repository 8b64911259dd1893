//! Splits lines into cells (RFC 4180), or into those of a Markdown table.
//!
//! The csv crate accepts any quoting. With it, one stray quote would silently turn the rest of a file into a value.

use std::io::BufRead;

use crate::commands::import::lines::{Lines, BYTE_ORDER_MARK, LINE_BREAKS, LINE_BYTES_MAX};
use crate::commands::import::record::BadLine;

/// Spreadsheets may add empty columns. This many is the most that Excel has.
const COLUMNS_MAX: usize = 16_384;

pub struct Row {
    /// Where it begins.
    pub line: u64,
    pub cells: Vec<String>,
    /// It begins with `#` outside of quotes.
    pub has_hash: bool,
    /// The columns whose cells have no quotes, and begin or end with a space.
    pub spaced: Vec<usize>,
}

impl Row {
    /// Without empty cells at the end.
    pub fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }

    /// Such as `|---|:-:|`, which underlines a header.
    pub fn is_rule(&self) -> bool {
        let is_dashes = |cell: &str| cell.contains('-') && cell.chars().all(|c| "-: ".contains(c));
        self.cells.iter().all(|cell| cell.is_empty() || is_dashes(cell))
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Dialect {
    pub delimiter: char,
    /// Spaces around the names in the header show that spaces around cells are not data.
    pub is_padded: bool,
    /// All lines that begin with `#`. Otherwise only those without a delimiter.
    pub skips_comments: bool,
    pub is_markdown: bool,
}

impl Dialect {
    /// The next row that is not empty.
    pub fn read(self, lines: &mut Lines<impl BufRead>) -> Result<Option<Row>, BadLine> {
        while let Some(mut text) = lines.read()? {
            text.drain(..text.len() - text.trim_start_matches(BYTE_ORDER_MARK).len());
            let (line, has_hash) = (lines.number, text.starts_with('#'));
            let is_comment = has_hash && (self.skips_comments || !text.contains(self.delimiter));
            let is_directive =
                line == 1 && (declared_delimiter(&text).is_some() || text.starts_with("#TYPE "));
            if text.trim().is_empty() || is_comment || is_directive {
                continue;
            }
            let (cells, spaced) =
                if self.is_markdown { (split_markdown(&text), Vec::new()) } else { self.split(text, lines)? };
            let row = Row { line, cells, has_hash, spaced };
            if row.width() > 0 {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// The cells of the row that begins with `text`, and its [`Row::spaced`].
    fn split(
        self,
        mut text: String,
        lines: &mut Lines<impl BufRead>,
    ) -> Result<(Vec<String>, Vec<usize>), BadLine> {
        let padding: &[char] = if self.is_padded { &[' '] } else { &[] };
        let (mut cells, mut at, mut bytes) = (Vec::new(), 0, 0);
        let mut spaced = Vec::new();
        while cells.len() < COLUMNS_MAX && bytes < LINE_BYTES_MAX {
            let mut quoted = None;
            if let Some(rest) = text[at..].trim_start_matches(padding).strip_prefix('"') {
                at = text.len() - rest.len();
                quoted = Some(read_quoted(&mut text, &mut at, lines)?);
            }
            let (bare, is_last) = match text[at..].split_once(self.delimiter) {
                Some((bare, _)) => (bare, false),
                None => (text[at..].trim_end_matches(LINE_BREAKS), true),
            };
            if quoted.is_some() && !bare.trim().is_empty() {
                return Err(lines.error("text follows a closing quote: write a quote inside quotes as \"\""));
            }
            if quoted.is_none() && !self.is_padded && bare.trim_matches(' ') != bare {
                spaced.push(cells.len());
            }
            let cell = quoted.unwrap_or_else(|| bare.trim_matches(padding).to_owned());
            bytes += cell.len();
            cells.push(cell);
            if is_last {
                return Ok((cells, spaced));
            }
            at += bare.len() + self.delimiter.len_utf8();
        }
        Err(lines.error(format!("it has more than {COLUMNS_MAX} columns or {LINE_BYTES_MAX} bytes")))
    }
}

/// Quotes are text, `\|` is a bar, and a cell may be written as code.
fn split_markdown(line: &str) -> Vec<String> {
    let (line, mut previous) = (line.trim(), ' ');
    let is_bar = |c| std::mem::replace(&mut previous, c) != '\\' && c == '|';
    let cells = line.strip_prefix('|').unwrap_or(line).splitn(COLUMNS_MAX, is_bar).map(str::trim);
    let unwrap = |cell: &str| {
        let code = cell.strip_prefix('`').and_then(|cell| cell.strip_suffix('`'));
        code.filter(|code| !code.contains('`')).unwrap_or(cell).replace("\\|", "|")
    };
    cells.map(unwrap).collect()
}

/// `at` follows an opening quote, and afterwards the closing one. If the cell spans lines, `text` becomes the last of them.
fn read_quoted(
    text: &mut String,
    at: &mut usize,
    lines: &mut Lines<impl BufRead>,
) -> Result<String, BadLine> {
    let (line, mut cell) = (lines.number, String::new());
    while cell.len() < LINE_BYTES_MAX {
        while let Some((before, after)) = text[*at..].split_once('"') {
            cell += before;
            *at += before.len() + 1;
            if !after.starts_with('"') {
                return Ok(cell);
            }
            cell.push('"');
            *at += 1;
        }
        cell += &text[*at..];
        let Some(next) = lines.read()? else { break };
        (*text, *at) = (next, 0);
    }
    Err(BadLine::new(line, "a quote is not closed"))
}

/// From a first line such as `sep=;`, which Excel understands.
pub fn declared_delimiter(text: &str) -> Option<char> {
    let line = text.split(LINE_BREAKS).next()?;
    let unquoted = line.strip_prefix('"').and_then(|line| line.strip_suffix('"')).unwrap_or(line);
    unquoted.strip_prefix("sep=")?.parse().ok()
}
