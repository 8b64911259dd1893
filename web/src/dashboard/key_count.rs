//! Counts the keys of a small store. RocksDB's estimate counts recent overwrites as keys, so it is worst there.

use std::time::{Duration, Instant};

use serde::Serialize;
use vaultdb_actors::{ScanFrom, WorkerHandle};
use vaultdb_kv::limits::{LIST_BYTES_MAX, LIST_ITEMS_MAX};
use vaultdb_kv::{Consistency, DutyCycle, ListQuery, PageRequest, Revision};

const COUNT_TIMEOUT: Duration = Duration::from_millis(250);
/// Counting uses about 2 % of a core.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 50, pause_max: COUNT_TIMEOUT.saturating_mul(50) };

#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct KeyCount {
    count: usize,
    revision: Revision,
}

#[derive(Debug, Default)]
pub(crate) struct KeyCounter {
    last: Option<KeyCount>,
    paused_until: Option<Instant>,
}

impl KeyCounter {
    /// A recent count; `None` if the keys do not fit into one page of a listing, or the store does not answer.
    pub(crate) async fn recent(&mut self, node: &WorkerHandle) -> Option<KeyCount> {
        let started = Instant::now();
        let is_current = self.last.is_some_and(|last| last.revision == node.revision());
        if !is_current && self.paused_until.is_none_or(|until| started >= until) {
            self.last = count(node, started + COUNT_TIMEOUT).await;
            self.paused_until = Some(Instant::now() + DUTY_CYCLE.pause_after(started.elapsed()));
        }
        self.last
    }
}

async fn count(node: &WorkerHandle, deadline: Instant) -> Option<KeyCount> {
    let request = PageRequest {
        // With values: the store reads them anyway, and only then does `bytes_max` limit that work.
        query: ListQuery::default(),
        after: None,
        items_max: LIST_ITEMS_MAX,
        bytes_max: LIST_BYTES_MAX,
        encode: |_, _| {},
    };
    let (listing, page) =
        node.scan(ScanFrom::Now(Consistency::Stale.into()), request, deadline).await.ok()?;
    page.next.is_none().then(|| KeyCount { count: page.items, revision: listing.revision() })
}
