//! Reads Java's `.properties` files, as `java.util.Properties.load` does.

use std::io::BufRead;

use super::completeness::Completeness;
use super::lines::{Lines, BYTE_ORDER_MARK, LINE_BREAKS, LINE_BYTES_MAX};
use super::record::{BadLine, Record};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];
const SEPARATORS: [char; 2] = ['=', ':'];

pub struct Properties {
    /// Spring expands `${NAME}`, although `Properties.load` does not.
    pub keeps_variables: bool,
}

impl Properties {
    pub fn read(
        &self,
        lines: &mut Lines<impl BufRead>,
        completeness: &mut Completeness,
    ) -> Result<Option<Record>, BadLine> {
        let (mut entry, mut line) = (String::new(), 0);
        while let Some(text) = lines.read()? {
            let text = text.trim_start_matches(BYTE_ORDER_MARK).trim_start_matches(BLANKS);
            let text = text.trim_end_matches(LINE_BREAKS);
            if text.contains(LINE_BREAKS) {
                return Err(lines.error("the file has several kinds of line breaks: save it with one"));
            }
            if entry.is_empty() {
                line = lines.number;
                completeness.read_comment(line, text)?;
                if text.is_empty() || text.starts_with(['#', '!']) {
                    continue;
                }
            }
            entry += text;
            if entry.len() > LINE_BYTES_MAX {
                return Err(BadLine::new(line, format!("it is longer than {LINE_BYTES_MAX} bytes")));
            }
            // An odd number of backslashes continues the line.
            if (text.len() - text.trim_end_matches('\\').len()).is_multiple_of(2) {
                break;
            }
            entry.pop();
        }
        if entry.is_empty() {
            return Ok(None);
        }
        let (key, value) = split(&entry);
        if value.contains("${") && !self.keeps_variables {
            return Err(BadLine::of_variable(line));
        }
        let decode = |text| unescape(text).map_err(|reason| BadLine::new(line, reason));
        Record::new(line, decode(key)?.into(), decode(value)?.into()).map(Some)
    }
}

/// The key ends at the first separator or blank that is not escaped.
fn split(entry: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = entry.find(|c| {
        let is_end = !is_escaped && (SEPARATORS.contains(&c) || BLANKS.contains(&c));
        is_escaped = !is_escaped && c == '\\';
        is_end
    });
    let (key, rest) = entry.split_at(end.unwrap_or(entry.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(SEPARATORS).unwrap_or(rest).trim_start_matches(BLANKS))
}

fn unescape(text: &str) -> Result<String, &'static str> {
    // A character such as an emoji is written as two escapes, which are halves in UTF-16.
    let (mut units, mut chars) = (Vec::new(), text.chars());
    while let Some(c) = chars.next() {
        let c = match (c == '\\').then(|| chars.next()).flatten() {
            Some('u') => {
                let unit = code_unit(chars.as_str());
                units.push(unit.ok_or("\\u needs four hexadecimal digits: write a backslash as \\\\")?);
                chars.nth(3);
                continue;
            }
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            escaped => escaped.unwrap_or(c),
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "an escape from \\uD800 to \\uDFFF lacks its other half")
}

fn code_unit(text: &str) -> Option<u16> {
    let digits = text.get(..4).filter(|digits| !digits.starts_with('+'))?;
    u16::from_str_radix(digits, 16).ok()
}
