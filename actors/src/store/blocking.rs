//! Moves reads that need the disk to the blocking pool.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Semaphore;
use tokio::time::timeout_at;
use vaultdb_kv::ReadError;
use vaultdb_storage::{History, ReadFailure};

use crate::replica::Replica;

/// Tries `read` on this thread first.
pub(crate) async fn read_history<T: Send + 'static>(
    replica: &Arc<dyn Replica>,
    permits: &Arc<Semaphore>,
    deadline: Instant,
    read: impl Fn(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
) -> Result<T, ReadError> {
    match replica.history(false).and_then(|history| read(&history)) {
        Err(ReadFailure::NeedsDisk) => {}
        done => return Ok(done?),
    }
    let replica = replica.clone();
    read_disk(permits.clone(), deadline, move || Ok(read(&replica.history(true)?.until(deadline))?)).await
}

/// Reads on the blocking pool, when a permit is free.
pub(super) async fn read_disk<T: Send + 'static>(
    permits: Arc<Semaphore>,
    deadline: Instant,
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let read = async {
        let permit = permits.acquire_owned().await.map_err(|_| ReadError::Unavailable)?;
        // Held while the blocking thread is busy, even if the caller has given up, and then until this worker takes the
        // result, so that results do not pile up while it is busy.
        match tokio::task::spawn_blocking(move || (read(), permit)).await {
            Ok((found, _permit)) => found,
            Err(error) => Err(ReadError::Store { reason: format!("a read did not finish: {error}") }),
        }
    };
    timeout_at(deadline.into(), read).await.unwrap_or(Err(ReadError::Overloaded))
}
