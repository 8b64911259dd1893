//! Errors of offline commands.

use std::io;
use std::path::PathBuf;

use vaultdb_storage::StorageError;

use crate::identity::IdentityError;

/// Why a data directory was not changed, or only in part.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The directory cannot be trusted or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Nothing was changed.
    #[error("{0}")]
    Refused(String),
}
