//! Paces the conversion of a store in which an earlier release has left large values in the records of their keys (ADR 26).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::{DiskPlan, DutyCycle};

use crate::context::Context;
use crate::tasks::spawn_blocking;

/// The store is checked at this interval, because a new cluster version or an installed snapshot can bring new work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The pause has a limit because steps that compact take seconds, but delay no entry.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 9, pause_max: Duration::from_secs(5) };
/// A converted value takes its space twice until the next compaction. That must not make the node refuse writes.
const ROOM_BYTES_MIN: u64 = 256 << 20;

/// Converts values in the background, for as long as consensus runs.
pub async fn convert_values(context: Arc<Context>) {
    loop {
        context.tick(CHECK_INTERVAL).await;
        while has_room(&context.disk_budget.plan()) {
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

fn has_room(plan: &DiskPlan) -> bool {
    plan.has_room_for_copy || plan.room_bytes >= ROOM_BYTES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_waits_for_disk_space() {
        let converts = |room_mib: u64, has_room_for_copy| {
            has_room(&DiskPlan { room_bytes: room_mib << 20, has_room_for_copy, ..DiskPlan::UNLIMITED })
        };
        assert_eq!([converts(350, false), converts(250, false), converts(50, true)], [true, false, true]);
    }
}
