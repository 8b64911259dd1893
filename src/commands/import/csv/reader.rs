//! Makes records of rows, and stops at a row that may not be data.

use std::io::BufRead;
use std::mem::take;

use super::formula::{unescape, ESCAPED_COLUMN};
use super::header::{self, are_likely_names, are_names};
use super::layout::Layout;
use super::rows::Row;
use crate::commands::import::completeness::{Completeness, EXPORT_END};
use crate::commands::import::expiry::{self, is_expiry};
use crate::commands::import::flags::{Format, FormatArgs};
use crate::commands::import::lines::Lines;
use crate::commands::import::record::{quote, BadLine, Notes, Record};
use crate::commands::import::sample::Sample;

pub struct Csv {
    layout: Layout,
    args: FormatArgs,
    /// Columns that must not be left out if they are set, with their names.
    expiries: Vec<(usize, String)>,
    escaped: Option<usize>,
    /// The column that marks the last row of an export.
    export_end: Option<usize>,
    has_rows: bool,
}

impl Csv {
    pub fn new(sample: &Sample, args: &FormatArgs, notes: &mut Notes) -> Result<Self, BadLine> {
        let layout = Layout::detect(sample, args, notes)?;
        let (mut expiries, mut escaped) = (Vec::new(), None);
        let mut export_end = None;
        if let Some(Row { line, cells, .. }) = &layout.header {
            let (key, value) = (layout.key, layout.value);
            for (at, name) in cells.iter().enumerate().filter(|(at, _)| ![key, value].contains(at)) {
                if header::is(name, ESCAPED_COLUMN) {
                    escaped = Some(at);
                } else if header::is(name, EXPORT_END) {
                    export_end = Some(at);
                } else if (is_expiry(name) || header::is(name, "lease")) && !args.ignore_ttl {
                    expiries.push((at, name.clone()));
                } else if !name.trim().is_empty() {
                    let name = quote(name.trim());
                    notes.add("column", *line, || format!("further columns, such as {name}, are left out"));
                }
            }
        }
        Ok(Self { layout, args: args.clone(), expiries, escaped, export_end, has_rows: false })
    }

    pub fn format(&self) -> Format {
        match self.layout.dialect.delimiter {
            '\t' => Format::Tsv,
            _ => Format::Csv,
        }
    }

    pub fn read(
        &mut self,
        lines: &mut Lines<impl BufRead>,
        completeness: &mut Completeness,
    ) -> Result<Option<Record>, BadLine> {
        let header_line = self.layout.header.as_ref().map_or(0, |header| header.line);
        while let Some(mut row) = self.layout.dialect.read(lines)? {
            let is_underline = header_line > 0 && row.line == header_line + 1 && row.is_rule();
            if row.line <= header_line || (is_underline && self.layout.dialect.delimiter == '|') {
                continue;
            }
            self.check_comment(&row)?;
            self.check_cells(&row).map_err(|reason| BadLine::new(row.line, reason))?;
            self.check_spaces(&row)?;
            if let Some(at) = self.export_end {
                // An export of no keys has no row that could mark its end.
                if !self.has_rows {
                    completeness.start_export(header_line)?;
                }
                if row.cells.get(at).is_some_and(|mark| !mark.trim().is_empty()) {
                    completeness.end_export(row.line)?;
                }
            }
            self.has_rows = true;
            for (at, name) in &self.expiries {
                expiry::refuse_if_set(row.line, name, row.cells.get(*at).map_or("", String::as_str))?;
            }
            let escaped = self.escaped.and_then(|at| row.cells.get(at).cloned()).unwrap_or_default();
            let key = row.cells[self.layout.key].clone();
            let value = take(&mut row.cells[self.layout.value]);
            let [key, value] = [(key, "key"), (value, "value")].map(|(cell, name)| {
                if escaped.contains(name) {
                    unescape(&cell)
                } else {
                    cell
                }
            });
            return Record::new(row.line, key.into(), value.into()).map(Some);
        }
        Ok(None)
    }

    fn check_comment(&self, row: &Row) -> Result<(), BadLine> {
        if !row.has_hash || self.args.comments.is_some() {
            return Ok(());
        }
        Err(BadLine::new(
            row.line,
            "this could be a comment or a key: give --comments skip or --comments import",
        ))
    }

    /// RFC 4180 counts such spaces as data, but people type them to align the columns.
    fn check_spaces(&self, row: &Row) -> Result<(), BadLine> {
        let is_spaced = row.spaced.contains(&self.layout.key) || row.spaced.contains(&self.layout.value);
        if !is_spaced || self.args.spaces.is_some() {
            return Ok(());
        }
        let reason =
            "the spaces around this key or value could belong to it: give --spaces trim or --spaces keep";
        Err(BadLine::new(row.line, reason))
    }

    /// As below a title of two cells, or in joined files.
    fn is_late_header(&self, key: &str, value: &str) -> bool {
        if self.args.header || self.args.no_header || !are_names(key, value) {
            return false;
        }
        let first_name = self.layout.header.as_ref().and_then(|header| header.cells.get(self.layout.key));
        are_likely_names(key, value) || first_name.is_some_and(|name| header::is(key, name))
    }

    fn check_cells(&self, row: &Row) -> Result<(), String> {
        let Layout { key, value, width, dialect, .. } = &self.layout;
        let advice = format!("put a value with {:?} in quotes", dialect.delimiter);
        match (row.cells.get(*key), row.cells.get(*value)) {
            _ if row.cells.len() == 1 => Err(
                "it has one column: expected a key and a value (see --delimiter, --format and --skip-lines)"
                    .into(),
            ),
            (Some(key), Some(value)) if self.is_late_header(key, value) => Err(format!(
                "this looks like a header, but is not the first row: give --skip-lines {} to leave out the \
                     rows above it, or --header or --no-header to import it as a key",
                row.line - 1
            )),
            _ if row.width() > *width && *width == 2 => Err(format!(
                "it has more than two columns: {advice}, or choose two with --key-column and --value-column"
            )),
            _ if row.width() > *width => {
                Err(format!("it has more than the {width} columns of the first row: {advice}"))
            }
            (Some(_), Some(_)) => Ok(()),
            _ => Err(format!("it has only {} of {width} columns", row.cells.len())),
        }
    }
}
