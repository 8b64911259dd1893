//! Judges a first row that is not known as a header, but may be one in any language.
//!
//! Invariant: a row that could name the columns of the rows below it is refused.

use super::header::{self, classify, Name, NAME_BYTES_MAX};
use super::rows::Row;
use crate::commands::import::record::{quote, BadLine};

/// `columns` are those of the key and the value. `has_more_columns` says that others are left out.
pub fn check_is_data(
    row: &Row,
    has_later_rows: bool,
    columns: [usize; 2],
    has_more_columns: bool,
) -> Result<(), BadLine> {
    let [first, second, ..] = &row.cells[..] else { return Ok(()) };
    if second.is_empty() && (first.contains(' ') || is_label(first)) {
        let advice = format!("give --skip-lines {} to skip this line, or --no-header to import it", row.line);
        return Err(BadLine::new(row.line, format!("{} could be a title or a key: {advice}", quote(first))));
    }
    let are_words = columns.iter().all(|at| row.cells.get(*at).is_some_and(|cell| is_word(cell)));
    let has_known_words = header::is(first, "key")
        || matches!((classify(first), classify(second)), (Some(Name::Key), Some(_)) | (_, Some(Name::Value)));
    let are_labels = is_label(first) && is_label(second);
    if (are_words && has_later_rows) || has_known_words || are_labels || has_more_columns {
        let reason = format!(
            "{} and {} could be names of columns: give --header to skip this line, or --no-header to import it",
            quote(first),
            quote(second)
        );
        return Err(BadLine::new(row.line, reason));
    }
    Ok(())
}

/// A number, a boolean, a path or an address is none.
fn is_word(cell: &str) -> bool {
    let word = cell.split(['(', '[']).next().unwrap_or(cell).trim().trim_end_matches(['.', ':']);
    word.starts_with(char::is_alphabetic)
        && word.len() <= NAME_BYTES_MAX
        && !word.contains(['/', '.', ':', '@', '='])
        && !header::is(word, "true")
        && !header::is(word, "false")
}

fn is_label(cell: &str) -> bool {
    let cell = cell.trim();
    cell.starts_with(char::is_uppercase) && cell.chars().all(|c| c.is_alphabetic() || c == ' ')
}
