//! Delays the removal of compacted history that a long read on this node still needs (ADR 29).
//!
//! A pin promises nothing: each read still checks that its history is intact.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::Revision;

/// How long one pin can delay the removal, so that a slow client cannot fill the disk.
const DELAY_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct Pins(Mutex<Table>);

#[derive(Default)]
struct Table {
    last_id: u64,
    /// The revision, and since when it has delayed a removal.
    by_id: HashMap<u64, (Revision, Option<Instant>)>,
}

/// Keeps the state at a revision and its events until it is dropped.
pub struct HistoryPin {
    pins: Arc<Pins>,
    id: u64,
}

impl Pins {
    pub(crate) fn add(self: &Arc<Self>, revision: Revision) -> HistoryPin {
        let mut table = self.0.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.by_id.insert(id, (revision, None));
        HistoryPin { pins: self.clone(), id }
    }

    /// The revision, at most `wanted`, below which the history may be removed now.
    pub(crate) fn removable_below(&self, wanted: Revision, now: Instant) -> Revision {
        let mut below = wanted;
        for (revision, since) in self.0.lock().by_id.values_mut() {
            if *revision < wanted && now.saturating_duration_since(*since.get_or_insert(now)) < DELAY_MAX {
                below = below.min(*revision);
            }
        }
        below
    }
}

impl Drop for HistoryPin {
    fn drop(&mut self) {
        self.pins.0.lock().by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_delays_the_removal_until_it_is_dropped_or_too_old() {
        let (pins, start) = (Arc::new(Pins::default()), Instant::now());
        let (low, _high) = (pins.add(5), pins.add(20));
        assert_eq!(pins.removable_below(10, start), 5);
        assert_eq!(pins.removable_below(30, start + DELAY_MAX / 2), 5);
        assert_eq!(pins.removable_below(30, start + DELAY_MAX), 20);
        assert_eq!(pins.removable_below(30, start + 2 * DELAY_MAX), 30);
        drop(low);
        assert_eq!(pins.removable_below(10, start), 10);
    }
}
