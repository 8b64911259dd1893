//! Why etcd's data cannot be read or written. The caller adds the name of the file or directory.

use std::fmt::Display;
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum EtcdDataError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The data may be intact. The text says what to do.
    #[error("{0}")]
    Refused(String),
}

pub(crate) type Result<T> = std::result::Result<T, EtcdDataError>;

pub(crate) fn damaged(reason: impl Display) -> EtcdDataError {
    EtcdDataError::Damaged(reason.to_string())
}

pub(crate) fn refused(reason: impl Display) -> EtcdDataError {
    EtcdDataError::Refused(reason.to_string())
}

/// The beginning of a key or name, for a message.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 100;
    format!("\"{}\"", bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}
