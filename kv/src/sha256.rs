//! SHA-256, for all crates.
//!
//! `ring` has assembly for processors without SHA instructions. There it is almost three times as fast as portable code, and the hash
//! limits the rate of a backup.

use std::fmt;

use ring::digest::{Context, SHA256};

pub const SHA256_BYTES: usize = 32;

#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    pub fn of(bytes: impl AsRef<[u8]>) -> [u8; SHA256_BYTES] {
        let mut hash = Self::default();
        hash.update(bytes);
        hash.digest()
    }

    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// Returns the hash of the bytes so far. More may be added afterwards.
    pub fn digest(&self) -> [u8; SHA256_BYTES] {
        self.0.clone().finish().as_ref().try_into().expect("SHA-256 has this length")
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Sha256")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::hex;

    /// The message and its hash are the first example of FIPS 180-2.
    #[test]
    fn a_digest_in_between_does_not_change_the_hash() {
        let mut hash = Sha256::default();
        hash.update("a");
        assert_eq!(hash.digest(), Sha256::of("a"));
        hash.update("bc");
        assert_eq!(hex(&hash.digest()), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
