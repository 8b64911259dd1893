//! Reads CSV with two columns (RFC 4180), as spreadsheets and people write it.
//!
//! The csv crate accepts any quoting. With it, one stray quote would silently turn the rest of a file into a value.

use std::io::BufRead;
use std::iter::from_fn;

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::lines::Lines;
use super::record::{BadLine, Record};

const DELIMITERS: [char; 3] = [',', ';', '\t'];
const LINE_BREAKS: [char; 2] = ['\r', '\n'];
/// Spreadsheets may add empty columns. This many is the most that Excel has.
const COLUMNS_MAX: usize = 16_384;

pub struct Csv {
    delimiter: char,
    /// `None`: only if the first row names the columns `key` and `value`.
    has_header: Option<bool>,
    is_first_row: bool,
    is_value_first: bool,
    /// Spaces around the names in the header show that spaces around fields are not data.
    is_padded: bool,
}

impl Csv {
    pub fn new(delimiter: char, has_header: Option<bool>) -> Self {
        Self { delimiter, has_header, is_first_row: true, is_value_first: false, is_padded: false }
    }

    pub fn read(&mut self, lines: &mut Lines<impl BufRead>) -> Result<Option<Record>, BadLine> {
        while let Some((line, [first, second])) = self.read_row(lines)? {
            let is_first_row = std::mem::take(&mut self.is_first_row);
            let is_header = are_names(&first, &second) || are_names(&second, &first);
            if is_first_row && self.has_header.unwrap_or(is_header) {
                self.is_value_first = are_names(&second, &first);
                self.is_padded = second.starts_with(' ');
                continue;
            }
            if is_header && self.has_header.is_none() {
                let reason = "this looks like a header, but is not the first row: \
                              remove the rows above it, or give --header or --no-header to import it as a key";
                return Err(BadLine::new(line, reason));
            }
            let (key, value) = if self.is_value_first { (second, first) } else { (first, second) };
            return Record::new(line, key.into(), value.into()).map(Some);
        }
        Ok(None)
    }

    /// The next row that is not empty, and the line on which it begins.
    fn read_row(&self, lines: &mut Lines<impl BufRead>) -> Result<Option<(u64, [String; 2])>, BadLine> {
        while let Some(text) = lines.read()? {
            let line = lines.number;
            if text.trim().is_empty() || (line == 1 && declared_delimiter(&text).is_some()) {
                continue;
            }
            match self.split(text, lines)? {
                fields if fields.iter().all(String::is_empty) => {}
                fields => {
                    let reason = "it has one column: expected a key and a value (see --delimiter)";
                    return Ok(Some((line, fields.try_into().map_err(|_| BadLine::new(line, reason))?)));
                }
            }
        }
        Ok(None)
    }

    /// The first two fields of the row that begins with `text`. Further ones must be empty.
    fn split(&self, mut text: String, lines: &mut Lines<impl BufRead>) -> Result<Vec<String>, BadLine> {
        let padding: &[char] = if self.is_padded { &[' '] } else { &[] };
        let mut fields = Vec::new();
        for _ in 0..COLUMNS_MAX {
            let quoted = text
                .trim_start_matches(padding)
                .strip_prefix('"')
                .map(|rest| read_quoted(rest.into(), lines));
            let (quoted, rest) =
                quoted.transpose()?.map_or((None, text), |(field, rest)| (Some(field), rest));
            let (bare, next) = match rest.split_once(self.delimiter) {
                Some((bare, next)) => (bare, Some(next)),
                None => (rest.trim_end_matches(LINE_BREAKS), None),
            };
            if quoted.is_some() && !bare.trim().is_empty() {
                return Err(lines.error("text follows a closing quote: write a quote inside quotes as \"\""));
            }
            let field = quoted.unwrap_or_else(|| bare.trim_matches(padding).to_owned());
            if fields.len() < 2 {
                fields.push(field);
            } else if !field.is_empty() {
                break;
            }
            let Some(next) = next else { return Ok(fields) };
            text = next.to_owned();
        }
        Err(lines
            .error(format!("it has more than two columns: put a value with {:?} in quotes", self.delimiter)))
    }
}

/// `text` follows an opening quote. Returns the field, which may span lines, and what follows its closing quote.
fn read_quoted(mut text: String, lines: &mut Lines<impl BufRead>) -> Result<(String, String), BadLine> {
    let (line, mut field) = (lines.number, String::new());
    while field.len() <= VALUE_BYTES_MAX_MAX {
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once('"') {
            field += before;
            let Some(after_pair) = after.strip_prefix('"') else { return Ok((field, after.to_owned())) };
            field.push('"');
            rest = after_pair;
        }
        field += rest;
        let Some(next) = lines.read()? else { break };
        text = next;
    }
    Err(BadLine::new(line, "a quote is not closed"))
}

fn are_names(key: &str, value: &str) -> bool {
    let is = |field: &str, name| field.trim().trim_matches('"').eq_ignore_ascii_case(name);
    (is(key, "key") || is(key, "name")) && is(value, "value")
}

/// From a first line such as `sep=;`, which Excel understands.
fn declared_delimiter(text: &str) -> Option<char> {
    text.strip_prefix("sep=")?.split(LINE_BREAKS).next()?.parse().ok()
}

/// The delimiter that gives two columns for the most rows of `sample`.
pub fn detect_delimiter(sample: &str, terminator: u8) -> Result<char, BadLine> {
    if let Some(declared) = declared_delimiter(sample) {
        return Ok(declared);
    }
    let rows = |delimiter| {
        let (csv, mut lines) = (Csv::new(delimiter, None), Lines::new(sample.as_bytes(), terminator));
        from_fn(|| csv.read_row(&mut lines).ok().flatten()).count()
    };
    let most = DELIMITERS.into_iter().map(rows).max().unwrap_or(0);
    let best: Vec<char> = DELIMITERS.into_iter().filter(|delimiter| rows(*delimiter) == most).collect();
    match sample.chars().find(|c| best.contains(c)).unwrap_or(',') {
        // `a,b;c` is standard CSV. `a;1,5` is too, but more likely has a decimal comma.
        first if first != ',' && most > 0 && best.len() > 1 => {
            Err(BadLine::new(1, format!("each of {best:?} could separate the columns: give --delimiter")))
        }
        first => Ok(first),
    }
}
