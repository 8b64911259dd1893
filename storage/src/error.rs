//! The error types of this crate, sorted by what the caller may conclude.

use std::io;
use std::path::Path;

use vaultdb_kv::pinned_path::as_given;
use vaultdb_kv::{ReadError, Refusal, Revision, Versions};

/// How RocksDB reports a file that does not exist or has an unusable name.
const MISSING_FILE: [&str; 3] = ["No such file or directory", "Is a directory", "Not a directory"];

/// `Refused` and `AwaitingSnapshot` change nothing and leave the store usable. Every other error on a write is final: nothing is retried, the
/// store answers [`StorageError::Poisoned`] from then on, and the process must restart.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operation may have been done in part.
    #[error("{}", as_given(format_args!("{context}: {source}")))]
    Io { context: String, source: io::Error },
    /// Stored data differs from what was written. Never served, never repaired in place.
    #[error("{}", as_given(format_args!("{what} is corrupt: {reason}")))]
    Corrupt { what: String, reason: String },
    /// Written by another version of VaultDB. It is not damaged, since its checksum matches.
    #[error("{}: VaultDB {} cannot read it ({reason}): start the version that wrote it", as_given(what), env!("CARGO_PKG_VERSION"))]
    UnknownFormat { what: String, reason: String },
    #[error("RocksDB: {}", as_given(.0))]
    Rocks(rocksdb::Error),
    /// An earlier write failed, so memory and disk may differ.
    #[error("the store has failed and must be restarted: {reason}")]
    Poisoned { reason: String },
    /// The arguments are invalid; nothing was changed.
    #[error("refused: {reason}")]
    Refused { reason: String },
    #[error("this node has removed its outdated data to make room for a snapshot")]
    AwaitingSnapshot,
}

/// Why a read has no result.
#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    /// Repeat it on a thread that may wait.
    #[error("the read would have to wait")]
    NeedsDisk,
    #[error("the read did not end by its deadline")]
    TimedOut,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<rocksdb::Error> for ReadFailure {
    fn from(error: rocksdb::Error) -> Self {
        match error.kind() {
            rocksdb::ErrorKind::Incomplete => ReadFailure::NeedsDisk,
            _ => ReadFailure::Storage(error.into()),
        }
    }
}

impl From<ReadFailure> for StorageError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Storage(error) => error,
            other => StorageError::refused(other.to_string()),
        }
    }
}

impl From<ReadFailure> for ReadError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Refused(refusal) => refusal.into(),
            ReadFailure::TimedOut => ReadError::TimedOut,
            ReadFailure::Storage(StorageError::AwaitingSnapshot) => ReadError::Unavailable,
            other => ReadError::Store { reason: other.to_string() },
        }
    }
}

impl StorageError {
    /// Whether data are corrupt, or the disk does not deliver them.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. }) || self.is_disk_failure()
    }

    /// Whether the cause is `EIO`. RocksDB passes on only the C library's text for it.
    pub(crate) fn is_disk_failure(&self) -> bool {
        let text = self.to_string();
        !matches!(self, Self::Refused { .. })
            && ["Input/output error", "I/O error"].iter().any(|eio| text.contains(eio))
    }

    /// What later calls return after this error has ended the writes.
    pub(crate) fn repeated(&self) -> Self {
        match self {
            Self::Corrupt { what, reason } => Self::corrupt(what, reason),
            Self::Poisoned { reason } => Self::Poisoned { reason: reason.clone() },
            other => Self::Poisoned { reason: other.to_string() },
        }
    }

    /// Describes a failed operation on a file, such as `read`.
    pub fn cannot<'a>(action: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Self + Copy + 'a {
        move |source| StorageError::Io { context: format!("cannot {action} {}", path.display()), source }
    }

    pub fn io(context: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let context = context.into();
        move |source| StorageError::Io { context, source }
    }

    pub(crate) fn corrupt(what: impl ToString, reason: impl ToString) -> Self {
        StorageError::Corrupt { what: what.to_string(), reason: reason.to_string() }
    }

    pub(crate) fn missing_value(revision: Revision) -> Self {
        Self::corrupt(format!("a value of revision {revision}"), "it is missing")
    }

    /// Compares the version that was read, after its checksum was verified, with the only one that this code reads.
    pub(crate) fn check_format(
        what: impl ToString,
        found: impl Into<u64>,
        known: impl Into<u64>,
    ) -> Result<(), Self> {
        let (found, known) = (found.into(), known.into());
        match found == known {
            true => Ok(()),
            false => Err(Self::unknown_format(what, format!("format {found}, expected {known}"))),
        }
    }

    pub(crate) fn unknown_format(what: impl ToString, reason: impl ToString) -> Self {
        StorageError::UnknownFormat { what: what.to_string(), reason: reason.to_string() }
    }

    /// Compares the version of the replicated state with those that this node supports.
    pub(crate) fn check_cluster_version(version: u32, supported: Versions) -> Result<(), Self> {
        match supported.support(version) {
            true => Ok(()),
            false => {
                let reason = format!("cluster version {version}, supported versions: {supported}");
                Err(Self::unknown_format("the replicated state", reason))
            }
        }
    }

    pub(crate) fn refused(reason: impl Into<String>) -> Self {
        StorageError::Refused { reason: reason.into() }
    }
}

impl From<rocksdb::Error> for StorageError {
    fn from(error: rocksdb::Error) -> Self {
        match error.kind() {
            rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::NotSupported => {
                StorageError::corrupt("the RocksDB data", error)
            }
            rocksdb::ErrorKind::IOError if MISSING_FILE.iter().any(|text| error.as_ref().contains(text)) => {
                StorageError::corrupt("the RocksDB data", error)
            }
            _ => StorageError::Rocks(error),
        }
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        let kind = match &error {
            StorageError::Io { source, .. } => source.kind(),
            StorageError::Corrupt { .. } => io::ErrorKind::InvalidData,
            StorageError::UnknownFormat { .. } => io::ErrorKind::Unsupported,
            StorageError::Refused { .. } => io::ErrorKind::InvalidInput,
            StorageError::Rocks(_) | StorageError::Poisoned { .. } | StorageError::AwaitingSnapshot => {
                io::ErrorKind::Other
            }
        };
        io::Error::new(kind, error)
    }
}
