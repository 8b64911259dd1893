//! The value of every key after a prefill. Reads can be checked without storing the values.

use rand::distr::Alphanumeric;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::keys::{digits, KEY_BYTES};

/// Number of offsets at which a value may begin in the text that all values share. Neighbouring keys have distant
/// offsets, so that the store cannot compress their values into each other.
const OFFSETS: u64 = 64 * 1024;
/// Distance between the offsets of two neighbouring keys. Odd, so that all offsets are used.
const STRIDE: u64 = 7_919;

/// Letters and digits: valid JSON without escaping, and hardly compressible.
pub fn value_text(seed: u64, bytes: usize) -> String {
    Xoshiro256PlusPlus::seed_from_u64(seed).sample_iter(Alphanumeric).take(bytes).map(char::from).collect()
}

#[derive(Debug, Clone)]
pub struct Values {
    text: Vec<u8>,
    bytes: usize,
}

impl Values {
    /// `bytes`: the size of each value.
    pub fn new(seed: u64, bytes: usize) -> Self {
        let tail = bytes.saturating_sub(KEY_BYTES);
        Self { text: value_text(seed, OFFSETS as usize + tail).into_bytes(), bytes }
    }

    /// Replaces the content of `out` by the key's value: the last digits of the key that fit, then text.
    pub fn write(&self, key: u64, out: &mut Vec<u8>) {
        let head = self.bytes.min(KEY_BYTES);
        let begin = (key.wrapping_mul(STRIDE) % OFFSETS) as usize;
        out.clear();
        out.extend_from_slice(&digits(key)[KEY_BYTES - head..]);
        out.extend_from_slice(&self.text[begin..begin + self.bytes - head]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_reproducible_and_differ_between_neighbours() {
        for bytes in [0, 5, 16, 17, 100] {
            let (values, again) = (Values::new(1, bytes), Values::new(1, bytes));
            let (mut one, mut other) = (Vec::new(), Vec::new());
            for key in 0..1_000 {
                values.write(key, &mut one);
                again.write(key, &mut other);
                assert_eq!((one.len(), &one), (bytes, &other));
                again.write(key + 1, &mut other);
                assert!(bytes == 0 || one != other, "{key}");
            }
        }
    }

    #[test]
    fn value_text_depends_on_the_seed() {
        let text = |seed| value_text(seed, 100);
        assert_eq!(text(1), text(1));
        assert_ne!(text(1), text(2));
        assert_eq!(text(1).len(), 100);
    }
}
