//! Numbered lines of UTF-8, of limited length.

use std::io::{BufRead, Read};

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::record::BadLine;

/// The largest value with each byte written as `\u0000`, and room for the rest.
const LINE_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX_MAX;

pub struct Lines<R> {
    input: R,
    terminator: u8,
    /// Of the line that was read last.
    pub number: u64,
}

impl<R: BufRead> Lines<R> {
    pub fn new(input: R, terminator: u8) -> Self {
        Self { input, terminator, number: 0 }
    }

    /// The next line with its terminator, if it has one.
    pub fn read(&mut self) -> Result<Option<String>, BadLine> {
        self.number += 1;
        let mut line = Vec::new();
        match self.input.by_ref().take(LINE_BYTES_MAX as u64).read_until(self.terminator, &mut line) {
            Ok(0) => Ok(None),
            Ok(LINE_BYTES_MAX) => Err(self.error(format!("it is longer than {LINE_BYTES_MAX} bytes"))),
            Ok(_) => {
                String::from_utf8(line).map(Some).map_err(|error| match error.utf8_error().error_len() {
                    Some(_) => self.error("it is not UTF-8: save the file with this encoding"),
                    None => self.error("the input is cut off, or is not UTF-8"),
                })
            }
            Err(error) => Err(self.error(error)),
        }
    }

    pub fn error(&self, reason: impl ToString) -> BadLine {
        BadLine::new(self.number, reason)
    }
}
