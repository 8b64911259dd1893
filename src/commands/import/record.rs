//! A key and its value from the input, or what is wrong with a line.

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;
use vaultdb_kv::{BadInput, Key, Value};

#[derive(Debug)]
pub struct Record {
    /// Where it begins, from 1. If the input has no lines, its number.
    pub line: u64,
    pub key: Key,
    pub value: Value,
    /// It would never expire if it were imported.
    pub is_leased: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct BadLine {
    line: u64,
    reason: String,
}

impl BadLine {
    pub fn new(line: u64, reason: impl ToString) -> Self {
        Self { line, reason: reason.to_string() }
    }
}

impl Record {
    pub fn new(line: u64, key: Value, value: Value) -> Result<Self, BadLine> {
        if value.len() > VALUE_BYTES_MAX_MAX {
            return Err(BadLine::new(
                line,
                BadInput::ValueTooLarge { bytes: value.len(), limit: VALUE_BYTES_MAX_MAX },
            ));
        }
        Ok(Self { line, key: Key::new(key).map_err(|bad| BadLine::new(line, bad))?, value, is_leased: false })
    }

    pub fn bytes(&self) -> usize {
        self.key.as_bytes().len() + self.value.len()
    }
}
