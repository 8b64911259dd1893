//! Keeps text from becoming a formula in a spreadsheet, in a way that can be taken back.
//!
//! An apostrophe goes wherever a cell could begin with a sign of a formula. That is also after a semicolon, a tab or a line
//! break: a spreadsheet that expects another delimiter splits there, in spite of the quotes.

/// The third column of an export. It says which of `key` and `value` has apostrophes to remove.
pub const ESCAPED_COLUMN: &str = "escaped";
pub const ESCAPE: char = '\'';
/// East Asian versions of Excel also accept the full-width forms.
const SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
const SEPARATORS: [char; 4] = [';', '\t', '\r', '\n'];

pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for part in text.split_inclusive(SEPARATORS) {
        let is_formula = part.trim_start_matches([' ', '"']).starts_with(SIGNS);
        if is_formula
            || part.starts_with(ESCAPE)
            || (escaped.is_empty() && part.starts_with(['\t', '\r', '\n']))
        {
            escaped.push(ESCAPE);
        }
        escaped += part;
    }
    escaped
}

pub fn unescape(text: &str) -> String {
    text.split_inclusive(SEPARATORS).map(|part| part.strip_prefix(ESCAPE).unwrap_or(part)).collect()
}
