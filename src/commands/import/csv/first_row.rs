//! Judges a first row that is not known as a header, but may be one in any language.
//!
//! Invariant: a row that could name the columns of the rows below it is refused or noted.

use super::header::{self, classify, Name, NAME_BYTES_MAX};
use super::rows::Row;
use crate::commands::import::record::{quote, BadLine, Notes};

/// Fewer rows often differ from the first by chance, as in `host,localhost` above `port,5432`.
const DIFFERING_ROWS_MIN: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Look {
    LowerCase,
    UpperCase,
    /// Of a script such as Chinese or Arabic.
    Caseless,
    Boolean,
    /// Such as a number, a path or an address.
    Other,
}

impl Look {
    fn of(cell: &str) -> Self {
        let word = cell.split(['(', '[']).next().unwrap_or(cell).trim().trim_end_matches(['.', ':']);
        match word.chars().next().filter(|first| first.is_alphabetic()) {
            _ if header::is(word, "true") || header::is(word, "false") => Self::Boolean,
            _ if word.len() > NAME_BYTES_MAX || word.contains(['/', '.', ':', '@', '=']) => Self::Other,
            Some(first) if first.is_lowercase() => Self::LowerCase,
            Some(first) if first.is_uppercase() => Self::UpperCase,
            Some(_) => Self::Caseless,
            None => Self::Other,
        }
    }

    fn is_word(self) -> bool {
        !matches!(self, Self::Boolean | Self::Other)
    }
}

/// `columns` are those of the key and the value. `has_more_columns` says that others are left out.
pub fn check_is_data(
    row: &Row,
    later: impl Iterator<Item = Row>,
    columns: [usize; 2],
    has_more_columns: bool,
    notes: &mut Notes,
) -> Result<(), BadLine> {
    let [first, second, ..] = &row.cells[..] else { return Ok(()) };
    let looks = |row: &Row| columns.map(|at| Look::of(row.cells.get(at).map_or("", String::as_str)));
    let later: Vec<Row> = later.collect();
    let are_words = !later.is_empty() && looks(row).into_iter().all(Look::is_word);
    let filled = later.iter().filter(|row| row.cells.get(columns[1]).is_some_and(|cell| !cell.is_empty()));
    let is_label = |cell: &str| {
        cell.starts_with(char::is_uppercase) && cell.chars().all(|c| c.is_alphabetic() || c == ' ')
    };
    let has_known_words = match (classify(first), classify(second)) {
        (Some(Name::Key), Some(_)) => true,
        (_, Some(Name::Value)) => is_label(first.trim()) && is_label(second.trim()),
        _ => header::is(first, "key") && is_label(first.trim()) && is_label(second.trim()),
    };
    let names = format!("{} and {}", quote(first), quote(second));
    if has_known_words
        || has_more_columns
        || (are_words && stands_out(looks(row), filled.map(looks).collect()))
    {
        let reason = format!(
            "{names} could be names of columns: give --header to skip this line, or --no-header to import it"
        );
        return Err(BadLine::new(row.line, reason));
    }
    let may_be_title = second.is_empty() && (first.contains(' ') || is_label(first));
    let are_labels = is_label(first) && is_label(second.trim());
    if are_words || may_be_title || are_labels || classify(second) == Some(Name::Value) {
        notes.add("header", row.line, || {
            format!("{names} are read as a key and its value (--header skips them, --no-header confirms it)")
        });
    }
    if second.starts_with(' ') {
        notes.add("space", row.line, || {
            "a space after the delimiter is part of the value, unless a header has one too".into()
        });
    }
    Ok(())
}

/// Whether a first row of two words is unlike all later rows.
fn stands_out([key, value]: [Look; 2], later: Vec<[Look; 2]>) -> bool {
    let are_switches = !later.is_empty() && later.iter().all(|[_, value]| *value == Look::Boolean);
    let has_other_types = later.iter().all(|[_, value]| !value.is_word());
    let has_other_looks = later.iter().all(|looks| looks[0] != key && looks[1] != value);
    are_switches || (later.len() >= DIFFERING_ROWS_MIN && (has_other_types || has_other_looks))
}
