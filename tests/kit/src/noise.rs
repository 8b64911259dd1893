//! Bytes that do not compress, for tests that count stored bytes.

use std::hash::{DefaultHasher, Hash, Hasher};

/// The same seed gives the same bytes.
pub fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let word = |position: usize| {
        let mut hasher = DefaultHasher::new();
        (seed, position).hash(&mut hasher);
        hasher.finish().to_le_bytes()
    };
    (0..).flat_map(word).take(bytes).collect()
}
