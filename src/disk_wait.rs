//! Finds disk space for the first steps of a start: in the ballast, or by waiting. `vaultdb_consensus::bootstrap` waits in the later steps.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;
use vaultdb_kv::disk::{ballast_at_start, DiskSettings};
use vaultdb_kv::units::show_size;
use vaultdb_storage::{is_disk_full, measure_volume, Ballast};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Releases a part of the ballast if the disk is full. The caller must hold the lock of the data directory.
pub fn make_room_to_start(data_dir: &Path, settings: &DiskSettings) -> io::Result<()> {
    let volume = measure_volume(data_dir)?;
    let kept_bytes = ballast_at_start(settings, volume);
    if kept_bytes < volume.ballast_bytes {
        let resized = Ballast::of(data_dir).resize(kept_bytes);
        let after = measure_volume(data_dir)?;
        // On btrfs, the part that stays is allocated anew, which may fail after the release has worked.
        if after.ballast_bytes == volume.ballast_bytes {
            return resized;
        }
        let released = show_size(volume.ballast_bytes.saturating_sub(after.ballast_bytes));
        let outcome = match after.free_bytes > volume.free_bytes {
            true => "",
            false => ", but no space has become free: the blocks reserved for root, a snapshot or another program have taken it",
        };
        log::warn!(
            "disk: the disk is full, so this start has released {released} of the ballast file{outcome}"
        );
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
