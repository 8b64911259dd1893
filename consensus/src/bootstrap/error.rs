//! Why a node did not start.

use vaultdb_kv::pinned_path::as_given;
use vaultdb_storage::StorageError;
use vaultdb_tls::TlsError;

use crate::identity::IdentityError;
use crate::repair::quarantine::QuarantineError;
use crate::StartError;

#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The data cannot be trusted.
    #[error("{0}")]
    Unfit(String),
    /// The data is corrupt and may be set aside, since nothing has it open.
    #[error("{0}")]
    Corrupt(String),
    #[error("{0}")]
    Failed(String),
}

impl From<IdentityError> for BootError {
    fn from(e: IdentityError) -> Self {
        match e {
            IdentityError::Storage(StorageError::Corrupt { .. }) => BootError::Corrupt(e.to_string()),
            _ => BootError::Failed(e.to_string()),
        }
    }
}

impl From<StorageError> for BootError {
    fn from(e: StorageError) -> Self {
        match e {
            StorageError::Corrupt { .. } => BootError::Corrupt(e.to_string()),
            // A restart of the same release does not help.
            StorageError::UnknownFormat { .. } => BootError::Failed(e.to_string()),
            _ => BootError::Unfit(e.to_string()),
        }
    }
}

impl From<StartError> for BootError {
    fn from(e: StartError) -> Self {
        match e {
            StartError::Storage(e) => e.into(),
            StartError::LogMissing(_) => BootError::Corrupt(as_given(e)),
            // The stores may still be open, so only the next process can set the data aside.
            StartError::Corrupt(_) => BootError::Unfit(e.to_string()),
            StartError::Certificates(_) | StartError::Raft(_) | StartError::Thread(_) => {
                BootError::Failed(e.to_string())
            }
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
            QuarantineError::Refused(_) => BootError::Unfit(e.to_string()),
            QuarantineError::Storage(e) => e.into(),
        }
    }
}
