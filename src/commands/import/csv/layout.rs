//! Finds the delimiter, the header and the columns of keys and values in the sample.

use std::iter::from_fn;

use super::first_row::check_is_data;
use super::header::{self, classify, Name};
use super::rows::{declared_delimiter, Dialect, Row};
use crate::commands::import::flags::{Comments, Format, FormatArgs, Spaces};
use crate::commands::import::record::{quote, BadLine, Notes};
use crate::commands::import::sample::Sample;

const DELIMITERS: [char; 3] = [',', ';', '\t'];
/// Too common in data to be a delimiter without a header that shows it.
const RARE_DELIMITER: char = '|';
/// Titles and comments above a header.
const TITLE_ROWS_MAX: usize = 100;
/// Of the columns that a message lists.
const LISTED_NAMES_MAX: usize = 12;

pub struct Layout {
    pub dialect: Dialect,
    /// What comes before it is not data.
    pub header: Option<Row>,
    pub key: usize,
    pub value: usize,
    /// Cells beyond it must be empty.
    pub width: usize,
}

impl Layout {
    pub fn detect(sample: &Sample, args: &FormatArgs, notes: &mut Notes) -> Result<Self, BadLine> {
        let given = args.delimiter.or((args.format == Some(Format::Tsv)).then_some('\t'));
        let given = given.or_else(|| declared_delimiter(sample.text()));
        let candidates = given.map_or([&DELIMITERS[..], &[RARE_DELIMITER]].concat(), |given| vec![given]);
        let table = find_markdown_header(sample, args).filter(|_| given.is_none_or(|given| given == '|'));
        let found = table.or_else(|| {
            candidates.into_iter().find_map(|c| Some((dialect(c, args), find_header(sample, c, args)?)))
        });
        let (mut dialect, header) = match found {
            Some((dialect, header)) => (dialect, Some(header)),
            None => (dialect(given.map_or_else(|| detect_delimiter(sample), Ok)?, args), None),
        };
        let mut layout = Self { dialect, header: None, key: 0, value: 1, width: 2 };
        let Some(first) = rows(sample, dialect).next() else { return Ok(layout) };
        let Some(header) = header.or_else(|| rows(sample, dialect).next().filter(|_| args.header)) else {
            layout.choose_columns(&first, false, args)?;
            // The reader refuses a later header. With the advice --header for the first row, that one would become a key.
            let mut later = rows(sample, dialect).skip(1);
            if !args.no_header && !later.any(|row| layout.is_named_by(&row)) {
                let has_later_rows = rows(sample, dialect).nth(1).is_some();
                let has_more_columns = args.has_columns() && first.width() > 2;
                check_is_data(&first, has_later_rows, [layout.key, layout.value], has_more_columns)?;
            }
            return Ok(layout);
        };
        if first.line < header.line {
            notes.add("title", first.line, || {
                format!("the text above the header in line {} is left out", header.line)
            });
        }
        dialect.is_padded |=
            args.spaces.is_none() && header.cells.get(1).is_some_and(|cell| cell.starts_with(' '));
        layout.choose_columns(&header, true, args)?;
        Ok(Self { dialect, header: Some(header), ..layout })
    }

    fn is_named_by(&self, row: &Row) -> bool {
        let cells = row.cells.get(self.key).zip(row.cells.get(self.value));
        cells.is_some_and(|(key, value)| header::are_likely_names(key, value))
    }

    fn choose_columns(&mut self, row: &Row, is_header: bool, args: &FormatArgs) -> Result<(), BadLine> {
        if !is_header && !args.has_columns() {
            return Ok(());
        }
        self.width = if is_header { row.width() } else { row.cells.len() }.max(2);
        let refuse = |what: String| {
            let names: Vec<_> =
                row.cells.iter().take(LISTED_NAMES_MAX).map(|cell| quote(cell.trim())).collect();
            BadLine::new(row.line, format!("{what}: this line has {}", names.join(", ")))
        };
        let find = |flag: &str, given: &Option<String>| {
            let Some(given) = given else { return Ok(None) };
            let by_name = row.cells.iter().position(|cell| is_header && header::is(cell, given));
            let by_number = given.parse::<usize>().ok().filter(|n| (1..=row.cells.len()).contains(n));
            let column = by_name.or(by_number.map(|number| number - 1));
            column.map(Some).ok_or_else(|| refuse(format!("{flag} {} is not a column", quote(given))))
        };
        let (key, value) =
            (find("--key-column", &args.key_column)?, find("--value-column", &args.value_column)?);
        let key = key.or_else(|| named(row, Name::Key, value).filter(|_| is_header));
        let value = value.or_else(|| named(row, Name::Value, key).filter(|_| is_header));
        (self.key, self.value) = match (key, value) {
            (Some(key), Some(value)) => (key, value),
            // With --header, names that are no pair do not reorder the columns.
            _ if self.width == 2 && !args.has_columns() => (0, 1),
            (Some(key @ 0..=1), None) if self.width == 2 => (key, 1 - key),
            (None, Some(value @ 0..=1)) if self.width == 2 => (1 - value, value),
            _ => return Err(refuse("choose two columns with --key-column and --value-column".into())),
        };
        self.width = self.width.max(self.key.max(self.value) + 1);
        Ok(())
    }
}

/// Whether all rows of the sample have two columns, with one of the delimiters.
pub fn fits(sample: &Sample, args: &FormatArgs) -> bool {
    let candidates = args.delimiter.map_or(DELIMITERS.to_vec(), |given| vec![given]);
    candidates.into_iter().any(|delimiter| {
        let (dialect, mut lines) = (dialect(delimiter, args), sample.lines());
        let mut rows = from_fn(|| dialect.read(&mut lines).transpose());
        rows.all(|row| row.is_ok_and(|row| is_pair(&row)))
    })
}

fn dialect(delimiter: char, args: &FormatArgs) -> Dialect {
    Dialect {
        delimiter,
        is_padded: args.spaces == Some(Spaces::Trim),
        skips_comments: args.comments == Some(Comments::Skip),
        is_markdown: false,
    }
}

/// Up to the first error, which the reader will report.
fn rows(sample: &Sample, dialect: Dialect) -> impl Iterator<Item = Row> + '_ {
    let mut lines = sample.lines();
    from_fn(move || dialect.read(&mut lines).ok().flatten())
}

fn is_pair(row: &Row) -> bool {
    row.cells.len() >= 2 && row.width() <= 2
}

/// The only column with this kind of name, or among several the one that is called just `key` or `value`.
fn named(row: &Row, name: Name, taken: Option<usize>) -> Option<usize> {
    let columns =
        (0..row.cells.len()).filter(|at| Some(*at) != taken && classify(&row.cells[*at]) == Some(name));
    let mut columns: Vec<usize> = columns.collect();
    if columns.len() > 1 {
        columns.retain(|at| header::is(&row.cells[*at], if name == Name::Key { "key" } else { "value" }));
    }
    columns.first().copied().filter(|_| columns.len() == 1)
}

/// A row that names both columns, if only titles and comments stand above it.
fn find_header(sample: &Sample, delimiter: char, args: &FormatArgs) -> Option<Row> {
    let given_names: Vec<&String> = [&args.key_column, &args.value_column]
        .into_iter()
        .flatten()
        .filter(|name| name.parse::<usize>().is_err())
        .collect();
    let rows_max = if args.no_header {
        0
    } else if args.header {
        1
    } else {
        TITLE_ROWS_MAX
    };
    for row in rows(sample, dialect(delimiter, args)).take(rows_max) {
        let has = |name| row.cells.iter().any(|cell| classify(cell) == Some(name));
        // In `columns,id;name;value`, the semicolons are data.
        let is_split_well = !row.cells[0].contains(DELIMITERS);
        let is_header = match given_names.is_empty() {
            true => has(Name::Key) && has(Name::Value) && is_split_well,
            false => {
                row.cells.len() > 1
                    && given_names.iter().any(|name| row.cells.iter().any(|cell| header::is(cell, name)))
            }
        };
        if is_header {
            return Some(row);
        }
        let is_title = row.cells.iter().filter(|cell| !cell.trim().is_empty()).count() <= 1;
        let is_comment = row.cells[0].starts_with('#') && args.comments != Some(Comments::Import);
        if !is_title && !is_comment {
            break;
        }
    }
    None
}

/// The row above a rule such as `|---|---|`, whatever its words are.
fn find_markdown_header(sample: &Sample, args: &FormatArgs) -> Option<(Dialect, Row)> {
    let dialect = Dialect { is_markdown: true, ..dialect('|', args) };
    // After an open quote, the table is a value of a CSV file.
    let has_no_open_quote = |row: &Row| row.cells.concat().matches('"').count().is_multiple_of(2);
    let mut rows = rows(sample, dialect).take(TITLE_ROWS_MAX).take_while(has_no_open_quote);
    let (header, rule) = (rows.find(|row| row.cells.len() > 1)?, rows.next()?);
    (rule.is_rule() && rule.width() > 1 && rule.line == header.line + 1).then_some((dialect, header))
}

/// The delimiter that gives two columns for the most rows.
fn detect_delimiter(sample: &Sample) -> Result<char, BadLine> {
    let pairs = |delimiter| {
        let rows =
            rows(sample, Dialect { delimiter, is_padded: false, skips_comments: false, is_markdown: false });
        rows.filter(|row| !row.has_hash || is_pair(row)).take_while(is_pair).count()
    };
    let most = DELIMITERS.into_iter().map(pairs).max().unwrap_or(0);
    let best: Vec<char> = DELIMITERS.into_iter().filter(|delimiter| pairs(*delimiter) == most).collect();
    if sample.has_extension(&["tsv", "tab"]) && best.contains(&'\t') {
        return Ok('\t');
    }
    let mut text = sample.content().flat_map(str::chars).chain(sample.whole_lines().chars());
    match text.find(|c| best.contains(c)).unwrap_or(',') {
        // `a,b;c` is standard CSV. `a;1,5` is too, but more likely has a decimal comma.
        first if first != ',' && most > 0 && best.len() > 1 => {
            let reason = format!("each of {best:?} could separate the columns: give --delimiter");
            Err(BadLine::new(sample.skipped + 1, reason))
        }
        first => Ok(first),
    }
}
