//! Paces the conversion of a store in which an earlier release has left large values in the records of their keys (ADR 26).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::{DiskBudget, DutyCycle};

use crate::context::Context;
use crate::tasks::spawn_blocking;

/// There can be new work when the cluster version has risen, or a snapshot was installed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The pause has a limit because steps that compact take seconds, but delay no entry.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 9, pause_max: Duration::from_secs(5) };
/// A converted value takes its space twice until the next compaction. That must not make the node refuse writes.
const ROOM_BYTES_MIN: u64 = 256 << 20;

/// Runs for as long as consensus does.
pub async fn convert_values(context: Arc<Context>, disk: Arc<DiskBudget>) {
    loop {
        context.tick(CHECK_INTERVAL).await;
        while has_room(&disk) {
            let store = context.store.clone();
            let began = Instant::now();
            match spawn_blocking(move || store.convert_values()).await {
                Ok(Ok(true)) => sleep(DUTY_CYCLE.pause_after(began.elapsed()).max(PAUSE_MIN)).await,
                Ok(Ok(false)) | Err(_) => break,
                Ok(Err(error)) => {
                    log::warn!("cannot convert the values of an earlier release: {error} (retrying)");
                    break;
                }
            }
        }
    }
}

fn has_room(disk: &DiskBudget) -> bool {
    disk.has_room_for_copy() || disk.room_bytes().is_some_and(|room| room >= ROOM_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{DiskThresholds, DiskUsage, StoreSpace};

    use super::*;

    #[test]
    fn conversion_waits_for_disk_space() {
        let room = |store_mib: u64, free_mib: u64, read_only| {
            let disk = DiskBudget::default();
            disk.set_store(StoreSpace { bytes: store_mib << 20, ..StoreSpace::default() });
            let usage = DiskUsage { free_bytes: free_mib << 20, total_bytes: 4 << 30, read_only };
            disk.record(usage, DiskThresholds { read_only: 50 << 20, resume: 50 << 20 });
            has_room(&disk)
        };
        assert_eq!([room(2_000, 400, false), room(2_000, 300, false)], [true, false]);
        assert_eq!([room(10, 100, false), room(10, 100, true)], [true, false]);
    }
}
