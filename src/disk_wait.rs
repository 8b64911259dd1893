//! Lets the first steps of a start wait for disk space. From the opening of the data on, `vaultdb_consensus::bootstrap` does that.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_storage::is_disk_full;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Repeats a step for as long as it finds the disk full.
pub async fn until_space<T, E: Display>(mut step: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    loop {
        match step() {
            Err(error) if is_disk_full(&error) => log::warn!("waiting for disk space: {error}"),
            done => return done,
        }
        sleep(RETRY_PAUSE).await;
    }
}
