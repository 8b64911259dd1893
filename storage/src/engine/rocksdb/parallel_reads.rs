//! Runs independent reads on several threads, if they wait for the disk.
//!
//! RocksDB reads one block at a time, but a disk serves many requests as fast as one. Reads from memory gain nothing from further threads,
//! and would take the processors from clients.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use rocksdb::ReadOptions;

use crate::engine::key_layout;
use crate::state::record::Position;

/// A block takes about 10 µs from the page cache, and at least 50 µs from a fast SSD.
const SLOW_READ: Duration = Duration::from_micros(50);
/// One slow read proves little, because the thread may have lost its processor.
const SLOW_READS_MIN: usize = 3;
const THREADS_MAX: usize = 8;
/// A thread costs about as much to start as one read saves.
const READS_PER_THREAD_MIN: usize = 4;
/// The values of a listing would flood the block cache, but each of them needs the indexes of the files in there. RocksDB caches either
/// all blocks of a read or none. So only a few reads fill the cache, which is enough to bring the indexes in.
const READS_PER_CACHED_READ: usize = 8;

/// Calls `get` with the key of each blob, and returns the results in that order.
pub(crate) fn read_blobs<T: Send + Sync>(
    positions: &[Position],
    get: impl Fn(&[u8], ReadOptions) -> T + Sync,
) -> Vec<T> {
    read_all(positions.len(), |number| {
        let mut options = ReadOptions::default();
        options.fill_cache(number.is_multiple_of(READS_PER_CACHED_READ));
        get(&key_layout::value_key(positions[number]), options)
    })
}

/// Calls `read` for each number below `count`, and returns the results in that order.
fn read_all<T: Send + Sync>(count: usize, read: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let mut results = Vec::with_capacity(count);
    let mut slow_reads = 0;
    while results.len() < count && slow_reads < SLOW_READS_MIN {
        let began = Instant::now();
        results.push(read(results.len()));
        slow_reads += usize::from(began.elapsed() >= SLOW_READ);
    }
    let done = results.len();
    results.extend(read_in_parallel(count - done, |number| read(done + number)));
    results
}

fn read_in_parallel<T: Send + Sync>(count: usize, read: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let results = Vec::from_iter((0..count).map(|_| OnceLock::new()));
    let next = AtomicUsize::new(0);
    let work = || loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let Some(result) = results.get(number) else { return };
        result.get_or_init(|| read(number));
    };
    thread::scope(|scope| {
        for _ in 1..THREADS_MAX.min(count / READS_PER_THREAD_MIN) {
            // If a thread cannot start, the others do its share.
            let _ = thread::Builder::new().name("store-view".into()).spawn_scoped(scope, work);
        }
        work();
    });
    results.into_iter().map(|result| result.into_inner().expect("each number was taken")).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn slow_reads_overlap_and_keep_their_order() {
        let all_threads = Barrier::new(THREADS_MAX);
        let read = |number: usize| {
            match number.checked_sub(SLOW_READS_MIN) {
                None => thread::sleep(SLOW_READ),
                // These reads end only if they all run at once.
                Some(..THREADS_MAX) => _ = all_threads.wait(),
                Some(_) => {}
            }
            number
        };
        assert_eq!(read_all(100, read), Vec::from_iter(0..100));
    }
}
