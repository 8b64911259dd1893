//! Errors of offline commands, and blocking changes of the log.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::sync_channel;

use vaultdb_storage::log::OnDurable;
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

/// Changes the log and waits until the change, and every earlier one, is durable.
pub fn durably(change: impl FnOnce(OnDurable) -> io::Result<()>) -> io::Result<()> {
    let (sender, receiver) = sync_channel(1);
    change(Box::new(move |result| drop(sender.send(result))))?;
    receiver.recv().map_err(|_| io::Error::other("the Raft log was closed"))?
}
