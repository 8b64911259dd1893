//! Gives a start the space of the ballast, and lets its first steps wait if that is not enough. From the opening of the data on,
//! `vaultdb_consensus::bootstrap` does the waiting.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_kv::disk::{ballast_at_start, DiskSettings};
use vaultdb_storage::{is_disk_full, measure_volume, Ballast};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Releases a part of the ballast if the disk is full. A start calls this once it holds the lock, before it writes any other file.
pub fn release_ballast(data_dir: &Path, settings: &DiskSettings) -> io::Result<()> {
    let volume = measure_volume(data_dir)?;
    let kept_bytes = ballast_at_start(settings, volume);
    if kept_bytes < volume.ballast_bytes {
        Ballast::of(data_dir).resize(kept_bytes)?;
    }
    Ok(())
}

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
