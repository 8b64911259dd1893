//! Refuses an input that shows that it is only a part.
//!
//! Lines that are missing at the end of a file leave no trace. So an export marks its start and its end, in a way that
//! other programs ignore. A file has both marks or neither, like one that was written by hand.

use super::record::BadLine;

/// A field of the first record of NDJSON, or the first comment of a .env file.
pub const EXPORT_START: &str = "export_start";
/// The same for the end. In CSV it is a column that only the last row fills, so the header marks the start.
pub const EXPORT_END: &str = "export_end";

pub struct Completeness {
    may_be_partial: bool,
    /// The first line of an export whose end has not been read.
    open_export: Option<u64>,
}

impl Completeness {
    pub fn new(may_be_partial: bool) -> Self {
        Self { may_be_partial, open_export: None }
    }

    pub fn start_export(&mut self, line: u64) -> Result<(), BadLine> {
        // Several exports may have been joined.
        self.check()?;
        self.open_export = Some(line);
        Ok(())
    }

    pub fn end_export(&mut self, line: u64) -> Result<(), BadLine> {
        match self.open_export.take() {
            Some(_) => Ok(()),
            None => {
                self.refuse_part(line, &format!("the export that ends here lacks its mark {EXPORT_START}"))
            }
        }
    }

    /// Looks for a mark in a line of any format that has comments with `#`.
    pub fn read_comment(&mut self, line: u64, text: &str) -> Result<(), BadLine> {
        match text.strip_prefix('#').map(str::trim) {
            Some(EXPORT_START) => self.start_export(line),
            Some(EXPORT_END) => self.end_export(line),
            _ => Ok(()),
        }
    }

    /// Fails if an export has started and not ended.
    pub fn check(&self) -> Result<(), BadLine> {
        let Some(line) = self.open_export else { return Ok(()) };
        self.refuse_part(
            line,
            &format!("the export that starts here is cut off before its mark {EXPORT_END}"),
        )
    }

    /// `sign` says what shows that the input is only a part.
    pub fn refuse_part(&self, line: u64, sign: &str) -> Result<(), BadLine> {
        if self.may_be_partial {
            return Ok(());
        }
        let advice = "get the whole input, or give --partial to import this part without --prune";
        Err(BadLine::new(line, format!("{sign}: {advice}")))
    }
}
