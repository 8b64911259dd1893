//! Why the process ends, and its exit code.

use std::fmt::Display;
use std::io::Write;

use vaultdb_client::{RequestError, WriteError};
use vaultdb_consensus::bootstrap::BootError;
use vaultdb_consensus::offline::OfflineError;
use vaultdb_kv::pinned_path::as_given;
use vaultdb_kv::text::without_credentials;
use vaultdb_storage::BackupError;

use crate::advice::{self, with_advice};
use crate::data_dir_lock::LockError;
use crate::escape::escape_text;
use crate::stderr_queue::QueuedStderr;

pub const EXIT_NOT_FOUND: i32 = 3;
/// With `--exit-code`, this tells that there are differences.
pub const EXIT_DIFFERENT: i32 = 4;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Wrong usage or configuration.
    #[error("{0}")]
    Usage(String),
    /// What runs the process must start it again.
    #[error("fatal error: {0}")]
    Fatal(String),
    /// The node was removed from its cluster, so no restart helps.
    #[error("{reason}")]
    Removed { reason: String, code: i32 },
    #[error("key not found: {0}")]
    KeyNotFound(String),
    /// An archive can only be read with another `--identity`, `--to` or `--cluster`.
    #[error("{0}")]
    ArchiveChoice(String),
    #[error("{0}")]
    Other(String),
    /// The reason has been printed, perhaps by another program.
    #[error("exit code {0}")]
    Exit(i32),
}

impl Failure {
    /// `text` becomes one line.
    pub fn usage(text: impl Display) -> Self {
        let line = text.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
        Failure::Usage(line.replace(char::is_control, "\u{fffd}"))
    }

    pub fn other(reason: impl Display) -> Self {
        Failure::Other(reason.to_string())
    }

    /// Prints the failure and returns the exit code.
    pub fn report(&self) -> i32 {
        let code = match self {
            Failure::Exit(code) => return *code,
            Failure::Removed { code, .. } => *code,
            Failure::Other(_) | Failure::ArchiveChoice(_) => 1,
            Failure::Usage(_) => 2,
            Failure::KeyNotFound(_) => EXIT_NOT_FOUND,
            Failure::Fatal(_) => 70,
        };
        let message = as_given(self);
        // A fatal error is about the node's own files, and not about a path that the user has given.
        let is_fatal = matches!(self, Failure::Fatal(_));
        let advice = advice::for_system_error(&message).filter(|_| !is_fatal);
        let line = format!("vaultdb: {}\n", escape_text(&without_credentials(&with_advice(message, advice))));
        // The exit code must be right even if nobody reads the message.
        let _ = QueuedStderr.write_all(line.as_bytes());
        code
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Failure::Other(with_advice(&error, advice::for_request(&error)))
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        let (WriteError::NotApplied(cause) | WriteError::ConditionFailed(cause) | WriteError::Unknown(cause)) =
            &error;
        let message = with_advice(&error, advice::for_request(cause));
        let is_unknown = matches!(error, WriteError::Unknown(_));
        Failure::Other(with_advice(message, is_unknown.then_some(advice::AFTER_UNKNOWN_OUTCOME)))
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Failure::Other(error.to_string())
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let is_damaged = matches!(error, BackupError::Damaged { .. });
        Failure::Other(with_advice(error, is_damaged.then_some(advice::AFTER_DAMAGED_BACKUP)))
    }
}

impl From<BootError> for Failure {
    fn from(error: BootError) -> Self {
        match error {
            BootError::Fatal(reason) | BootError::Corrupt(reason) => Failure::Fatal(reason),
            BootError::Failed(reason) | BootError::Removed(reason) => Failure::Other(reason),
        }
    }
}

impl From<OfflineError> for Failure {
    fn from(error: OfflineError) -> Self {
        BootError::from(error).into()
    }
}
