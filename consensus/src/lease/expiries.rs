//! The leases whose time is up, until the log has ended them. Each size has its own queue, so that a lock does not wait behind
//! leases with many keys, nor they behind a steady flow of small ones.

use std::collections::VecDeque;

use vaultdb_kv::limits::{LEASE_PART_KEYS_MAX, LEASE_UPDATES_MAX};
use vaultdb_kv::LeaseStamp;

/// The fewest keys of a lease in each queue. The first one also has the leases without keys.
const SIZES: [usize; 3] = [1, 10, 100];

#[derive(Default)]
pub struct Expiries([VecDeque<LeaseStamp>; SIZES.len()]);

impl Expiries {
    pub fn push(&mut self, stamp: LeaseStamp, keys: usize) {
        self.0[SIZES.iter().rposition(|size| keys >= *size).unwrap_or(0)].push_back(stamp);
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(VecDeque::is_empty)
    }

    /// The oldest leases of each size, as many as one log entry can end. They stay until `exists` no longer finds them.
    pub fn next(&mut self, mut exists: impl FnMut(LeaseStamp) -> bool) -> Vec<Vec<LeaseStamp>> {
        let oldest = self.0.iter_mut().zip(SIZES).map(|(queue, size)| {
            let count = LEASE_UPDATES_MAX.min(LEASE_PART_KEYS_MAX / size);
            // Those of the last round, and as many more.
            let looked_at = queue.drain(..queue.len().min(2 * count));
            let mut left: Vec<_> = looked_at.filter(|stamp| exists(*stamp)).collect();
            left.iter().rev().for_each(|stamp| queue.push_front(*stamp));
            left.truncate(count);
            left
        });
        oldest.filter(|stamps| !stamps.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::LeaseId;

    use super::*;

    #[test]
    fn no_size_waits_for_another() {
        let (mut expiries, id) = (Expiries::default(), LeaseId::random());
        for (numbers, keys) in [(0..300, 1_000), (300..301, 10), (1_000..9_000, 0)] {
            numbers.for_each(|log_index| expiries.push(LeaseStamp { log_index, id }, keys));
        }
        let mut next = |exists: fn(u64) -> bool| -> Vec<(u64, usize)> {
            let entries = expiries.next(|stamp| exists(stamp.log_index));
            entries.iter().map(|stamps| (stamps[0].log_index, stamps.len())).collect()
        };
        assert_eq!(next(|_| true), [(1_000, 1_000), (300, 1), (0, 10)]);
        assert_eq!(next(|number| !matches!(number, 0 | 300..2_000)), [(2_000, 1_000), (1, 10)]);
    }
}
