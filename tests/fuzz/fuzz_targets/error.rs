//! Stands in for `storage/src/error.rs`, which needs RocksDB.

use std::path::Path;
use std::{fmt, io};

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

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl StorageError {
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, StorageError::Corrupt { .. })
    }

    pub(crate) fn cannot<'a>(action: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Self + Copy + 'a {
        move |source| StorageError::Io { context: format!("cannot {action} {}", path.display()), source }
    }

    pub(crate) fn refused(reason: impl ToString) -> Self {
        StorageError::Io { context: "refused".into(), source: io::Error::other(reason.to_string()) }
    }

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
