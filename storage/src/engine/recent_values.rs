//! Copies of values that are likely to be replaced soon, which a watch then wants as the previous ones. A lookup in RocksDB costs
//! about the same for any size, so only small values are kept, and only of keys that have been overwritten before.
//!
//! Invariant: a value that is found is the one that was written at its position.

use std::collections::VecDeque;

use parking_lot::RwLock;
use vaultdb_kv::Value;

use super::pending_writes::PendingWrites;
use crate::state::record::Position;

/// The leases and events of Kubernetes, which are most of its writes, have about 1 KB.
const VALUE_BYTES_MAX: usize = 2 << 10;
/// Memory of a value besides its bytes: a slot in a queue that is not full, and the count of its references.
const ENTRY_OVERHEAD_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct RecentValues(RwLock<Queue>);

#[derive(Default)]
struct Queue {
    /// In the order of their positions.
    values: VecDeque<(Position, Value)>,
    bytes: usize,
}

impl RecentValues {
    pub(super) fn get(&self, position: Position) -> Option<Value> {
        let values = &self.0.read().values;
        let index = values.binary_search_by_key(&position, |(position, _)| *position).ok()?;
        Some(values[index].1.clone())
    }

    /// Adds less than the size of `written`, which must follow all that was added before.
    pub(super) fn add(&self, written: &PendingWrites) {
        let events = written.events.iter().flat_map(|batch| batch.iter());
        let copies = events.filter(|event| event.record.header.version > 1).filter_map(|event| {
            let value =
                written.values.get(event.position()).filter(|value| value.len() <= VALUE_BYTES_MAX)?;
            // The original may be a slice that keeps a much larger buffer alive.
            Some((event.position(), Value::copy_from_slice(value)))
        });
        let copies = Vec::from_iter(copies);
        let mut queue = self.0.write();
        queue.bytes += copies.iter().map(|(_, value)| value.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>();
        queue.values.extend(copies);
    }

    /// Drops the oldest values.
    pub(super) fn shrink_to(&self, bytes_max: usize) {
        let mut queue = self.0.write();
        while queue.bytes > bytes_max {
            let (_, value) = queue.values.pop_front().expect("only values are counted");
            queue.bytes -= value.len() + ENTRY_OVERHEAD_BYTES;
        }
    }
}
