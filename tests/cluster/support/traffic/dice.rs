//! Repeatable random numbers for tests.

use std::ops::Range;
use std::thread;
use std::time::Duration;

const SEED_DEFAULT: u64 = 1;

#[derive(Debug, Clone)]
pub struct Dice(fastrand::Rng);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.0.u64(..end)
    }

    pub fn within(&mut self, range: Range<u64>) -> u64 {
        self.0.u64(range)
    }

    /// Returns true with a probability of `percent`.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn wait(&mut self, range_ms: Range<u64>) {
        thread::sleep(Duration::from_millis(self.within(range_ms)));
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        self.0.shuffle(items);
    }

    /// Chooses `count` different numbers below `of`.
    pub fn some_of(&mut self, count: usize, of: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..of).collect();
        self.shuffle(&mut all);
        all[..count].to_vec()
    }
}

/// The seed of this run, printed so that the run can be repeated. It is fixed unless `VAULTDB_TEST_SEED` is set.
/// Call it only in a file with tests, because `scripts/seeded-tests.sh` finds them that way.
pub fn seed() -> u64 {
    let seed = number_from_env("VAULTDB_TEST_SEED").unwrap_or(SEED_DEFAULT);
    println!("VAULTDB_TEST_SEED={seed}");
    seed
}

pub fn number_from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
