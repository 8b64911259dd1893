//! Stands in for `storage/src/error.rs`, which needs RocksDB.

use std::io;

#[derive(Debug)]
pub enum StorageError {
    Io { context: String, source: io::Error },
    Corrupt { what: String, reason: String },
    UnknownFormat { what: String, reason: String },
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Io { source, .. } => source,
            StorageError::Corrupt { reason, .. } => io::Error::new(io::ErrorKind::InvalidData, reason),
            StorageError::UnknownFormat { reason, .. } => io::Error::new(io::ErrorKind::Unsupported, reason),
        }
    }
}

impl StorageError {
    pub(crate) fn io(context: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let context = context.into();
        move |source| StorageError::Io { context, source }
    }

    pub(crate) fn corrupt(what: impl ToString, reason: impl ToString) -> Self {
        StorageError::Corrupt { what: what.to_string(), reason: reason.to_string() }
    }

    pub(crate) fn unknown_format(what: impl ToString, reason: impl ToString) -> Self {
        StorageError::UnknownFormat { what: what.to_string(), reason: reason.to_string() }
    }
}
