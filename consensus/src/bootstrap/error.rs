//! Why a node did not start.

use std::io;

use tokio::task::JoinError;
use vaultdb_kv::pinned_path::as_given;
use vaultdb_storage::StorageError;
use vaultdb_tls::TlsError;

use crate::identity::IdentityError;
use crate::offline::OfflineError;
use crate::repair::quarantine::QuarantineError;
use crate::StartError;

#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The data cannot be trusted.
    #[error("{0}")]
    Fatal(String),
    /// The data is damaged and may be repaired, since nothing has it open.
    #[error("{0}")]
    Corrupt(String),
    /// The node is no longer a member.
    #[error("{0}")]
    Removed(String),
    #[error("{0}")]
    Failed(String),
}

impl BootError {
    pub(super) fn of_raft_port(error: io::Error) -> Self {
        BootError::Failed(format!("the Raft port: {error}"))
    }
}

/// The task has panicked.
impl From<JoinError> for BootError {
    fn from(e: JoinError) -> Self {
        BootError::Fatal(e.to_string())
    }
}

impl From<OfflineError> for BootError {
    fn from(e: OfflineError) -> Self {
        match e {
            OfflineError::Storage(StorageError::Corrupt { .. })
            | OfflineError::Identity(IdentityError::Storage(StorageError::Corrupt { .. })) => {
                BootError::Fatal(e.to_string())
            }
            _ => BootError::Failed(e.to_string()),
        }
    }
}

impl From<IdentityError> for BootError {
    fn from(e: IdentityError) -> Self {
        match e {
            IdentityError::Storage(error) if error.is_damage() => error.into(),
            _ => BootError::Failed(e.to_string()),
        }
    }
}

impl From<StorageError> for BootError {
    fn from(e: StorageError) -> Self {
        match e {
            _ if e.is_damage() => BootError::Corrupt(e.to_string()),
            // A restart of the same release does not help.
            StorageError::UnknownFormat { .. } => BootError::Failed(e.to_string()),
            _ => BootError::Fatal(e.to_string()),
        }
    }
}

impl From<StartError> for BootError {
    fn from(e: StartError) -> Self {
        match e {
            StartError::Storage(e) => e.into(),
            StartError::LogMissing(_) => BootError::Corrupt(as_given(e)),
            // The stores may still be open, so only the next process can repair them.
            StartError::Corrupt(_) => BootError::Fatal(e.to_string()),
            StartError::Certificates(_)
            | StartError::LogPlace(..)
            | StartError::Raft(_)
            | StartError::Thread(_) => BootError::Failed(e.to_string()),
        }
    }
}

impl From<TlsError> for BootError {
    fn from(e: TlsError) -> Self {
        BootError::Failed(e.to_string())
    }
}

impl From<QuarantineError> for BootError {
    fn from(e: QuarantineError) -> Self {
        match e {
            QuarantineError::Refused(_) => BootError::Fatal(e.to_string()),
            QuarantineError::Storage(e) => e.into(),
        }
    }
}
