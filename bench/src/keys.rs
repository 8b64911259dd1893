//! The keys of the requests: reproducible from a seed, uniform or by Zipf's law.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;

/// Every key begins with this, so that a load overwrites no key of a user.
pub const KEY_PREFIX: &str = "_bench/";
/// A key is the prefix and a decimal number with leading zeros.
pub const KEY_BYTES: usize = 16;
/// What the digits after the prefix can represent.
pub const KEYS_MAX: u64 = 10_u64.pow((KEY_BYTES - KEY_PREFIX.len()) as u32);

/// The keys of a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct KeySpace {
    /// 1 to `KEYS_MAX`.
    pub count: u64,
    pub seed: u64,
    /// Exponent of Zipf's law, above 0. Key 0 is the most frequent one. `None`: uniform.
    pub zipf_theta: Option<f64>,
}

/// The sequence of keys of one connection.
#[derive(Debug, Clone)]
pub struct Keys {
    rng: Xoshiro256PlusPlus,
    count: u64,
    zipf: Option<Zipf<f64>>,
}

impl Keys {
    /// `stream`: the number of the connection, each of which has its own sequence.
    pub fn new(space: &KeySpace, stream: u64) -> Self {
        // The odd factor spreads the streams, so that neighbouring seeds share no sequence.
        let seed = space.seed ^ stream.wrapping_mul(0xd134_2543_de82_ef95);
        let zipf = |theta| Zipf::new(space.count as f64, theta).expect("a key and an exponent above 0");
        Self {
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            count: space.count,
            zipf: space.zipf_theta.map(zipf),
        }
    }

    pub fn draw(&mut self) -> u64 {
        match &self.zipf {
            // Ranks begin at 1. Rounding can leave their range.
            Some(zipf) => (self.rng.sample(zipf) as u64).clamp(1, self.count) - 1,
            None => self.rng.random_range(0..self.count),
        }
    }

    /// Distinct keys for one request, at most as many as there are. Only the first is random; the others are spread
    /// evenly over the key space.
    pub fn draw_many(&mut self, pairs: usize) -> impl Iterator<Item = u64> + use<> {
        let (first, count) = (self.draw(), self.count);
        let stride = (count / pairs as u64).max(1);
        (0..pairs as u64).map(move |number| (first + number * stride) % count)
    }

    /// True in `percent` of all calls.
    pub fn chance(&mut self, percent: u8) -> bool {
        self.rng.random_range(0..100) < percent
    }
}

/// `key` must be below `KEYS_MAX`.
pub fn key_name(key: u64) -> [u8; KEY_BYTES] {
    let mut name = digits(key);
    name[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX.as_bytes());
    name
}

pub fn digits(mut key: u64) -> [u8; KEY_BYTES] {
    let mut text = [b'0'; KEY_BYTES];
    for digit in text.iter_mut().rev() {
        *digit = b'0' + (key % 10) as u8;
        key /= 10;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draws(space: &KeySpace, stream: u64) -> Vec<u64> {
        let mut keys = Keys::new(space, stream);
        (0..1_000).map(|_| keys.draw()).collect()
    }

    #[test]
    fn sequences_depend_on_seed_and_stream_only() {
        for zipf_theta in [None, Some(0.99)] {
            let space = KeySpace { count: 1_000, seed: 7, zipf_theta };
            let first = draws(&space, 0);
            assert_eq!(first, draws(&space, 0));
            assert_ne!(first, draws(&space, 1));
            assert_ne!(first, draws(&KeySpace { seed: 8, ..space }, 0));
            assert!(first.iter().all(|key| *key < space.count));
        }
    }

    #[test]
    fn uniform_keys_are_uniform() {
        let mut keys = Keys::new(&KeySpace { count: 10, seed: 1, zipf_theta: None }, 0);
        let mut seen = [0_u32; 10];
        for _ in 0..10_000 {
            seen[keys.draw() as usize] += 1;
        }
        assert!(seen.iter().all(|count| (800..1_200).contains(count)), "{seen:?}");
    }

    /// Below, at and above theta = 1.
    #[test]
    fn zipf_keys_follow_the_law() {
        const DRAWS: usize = 100_000;
        for (count, theta) in [(50, 0.5), (50, 0.99), (50, 1.0), (50, 1.5), (1, 0.99)] {
            let mut keys = Keys::new(&KeySpace { count, seed: 1, zipf_theta: Some(theta) }, 0);
            let mut seen = vec![0.0; count as usize];
            (0..DRAWS).for_each(|_| seen[keys.draw() as usize] += 1.0);
            let weights: Vec<f64> = (1..=count).map(|rank| (rank as f64).powf(-theta)).collect();
            for (key, got) in seen.into_iter().enumerate() {
                let expected = DRAWS as f64 * weights[key] / weights.iter().sum::<f64>();
                // Five standard deviations of a binomial count.
                let slack = 5.0 * expected.sqrt();
                assert!((got - expected).abs() < slack, "theta {theta}, key {key}: {got} for {expected}");
            }
        }
    }

    /// Also if a request takes all keys.
    #[test]
    fn keys_of_one_request_are_distinct() {
        for (count, pairs) in [(100, 100), (101, 100), (100_000, 100), (1, 1)] {
            let mut keys = Keys::new(&KeySpace { count, seed: 1, zipf_theta: None }, 0);
            for _ in 0..100 {
                let mut drawn: Vec<_> = keys.draw_many(pairs).collect();
                drawn.sort_unstable();
                drawn.dedup();
                assert_eq!(drawn.len(), pairs);
                assert!(drawn.iter().all(|key| *key < count));
            }
        }
    }

    #[test]
    fn keys_have_the_prefix_and_sixteen_bytes() {
        assert_eq!(&key_name(0), b"_bench/000000000");
        assert_eq!(&key_name(120_345), b"_bench/000120345");
        assert_eq!(&key_name(KEYS_MAX - 1), b"_bench/999999999");
    }
}
