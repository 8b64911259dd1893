//! Why the process ends, and its exit code.

use vaultdb_consensus::bootstrap::BootError;
use vaultdb_consensus::identity::IdentityError;
use vaultdb_consensus::offline::OfflineError;
use vaultdb_storage::StorageError;

use crate::data_dir_lock::LockError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Wrong usage or configuration.
    #[error("{0}")]
    Usage(String),
    /// What runs the process must start it again.
    #[error("fatal error: {0}")]
    Unfit(String),
    #[error("{0}")]
    Other(String),
}

impl Failure {
    /// `text` becomes one line.
    pub fn usage(text: impl AsRef<str>) -> Self {
        let line = text.as_ref().split_whitespace().collect::<Vec<_>>().join(" ");
        Failure::Usage(line.replace(char::is_control, "\u{fffd}"))
    }

    /// Prints the failure and returns the exit code.
    pub fn report(&self) -> i32 {
        eprintln!("vaultdb: {self}");
        match self {
            Failure::Other(_) => 1,
            Failure::Usage(_) => 2,
            Failure::Unfit(_) => 70,
        }
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Failure::Other(error.to_string())
    }
}

impl From<BootError> for Failure {
    fn from(error: BootError) -> Self {
        match error {
            BootError::Unfit(reason) | BootError::Corrupt(reason) => Failure::Unfit(reason),
            BootError::Failed(reason) => Failure::Other(reason),
        }
    }
}

impl From<OfflineError> for Failure {
    fn from(error: OfflineError) -> Self {
        match error {
            OfflineError::Storage(StorageError::Corrupt { .. })
            | OfflineError::Identity(IdentityError::Storage(StorageError::Corrupt { .. })) => {
                Failure::Unfit(error.to_string())
            }
            _ => Failure::Other(error.to_string()),
        }
    }
}
