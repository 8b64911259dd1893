//! Numbered lines of UTF-8, of limited length.

use std::fmt::Display;
use std::io::{BufRead, Read};

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::record::BadLine;

/// The largest value with each byte written as `\u0000`, and room for the rest.
pub const LINE_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX_MAX;
pub const LINE_BREAKS: [char; 2] = ['\r', '\n'];
/// Also begins a later line, if files were joined.
pub const BYTE_ORDER_MARK: char = '\u{feff}';
pub const NOT_UTF8: &str = "it is not UTF-8: save the file as UTF-8 (in Excel: \"CSV UTF-8\"), \
                            or give its encoding, such as --encoding windows-1252";

pub struct Lines<R> {
    input: R,
    terminator: u8,
    /// Of the line that was read last.
    pub number: u64,
}

impl<R: BufRead> Lines<R> {
    /// `skipped` lines came before `input`.
    pub fn new(input: R, terminator: u8, skipped: u64) -> Self {
        Self { input, terminator, number: skipped }
    }

    /// The next line with its terminator, if it has one.
    pub fn read(&mut self) -> Result<Option<String>, BadLine> {
        let Some(line) = self.read_bytes()? else { return Ok(None) };
        String::from_utf8(line).map(Some).map_err(|error| match error.utf8_error().error_len() {
            Some(_) => self.error(NOT_UTF8),
            None => self.error(format!("the input is cut off, or {NOT_UTF8}")),
        })
    }

    fn read_bytes(&mut self) -> Result<Option<Vec<u8>>, BadLine> {
        self.number += 1;
        let mut line = Vec::new();
        match self.input.by_ref().take(LINE_BYTES_MAX as u64).read_until(self.terminator, &mut line) {
            Ok(0) => Ok(None),
            Ok(LINE_BYTES_MAX) => Err(self.error(format!("it is longer than {LINE_BYTES_MAX} bytes"))),
            Ok(_) => Ok(Some(line)),
            Err(error) => Err(self.error(error)),
        }
    }

    pub fn error(&self, reason: impl Display) -> BadLine {
        BadLine::new(self.number, reason)
    }
}
