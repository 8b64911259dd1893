//! How many keys exist in a range, and how large they are.

use std::ops::{Add, AddAssign};

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Size {
    pub keys: u64,
    /// Of the keys and their values, uncompressed.
    pub bytes: u64,
}

impl Size {
    /// Of one key. `None`: it does not exist.
    pub(crate) fn of(key: &[u8], value_bytes: Option<usize>) -> Self {
        value_bytes.map_or_else(Self::default, |value| Self { keys: 1, bytes: (key.len() + value) as u64 })
    }

    /// `None` if `part` is larger.
    pub(crate) fn without(self, part: Self) -> Option<Self> {
        Some(Self { keys: self.keys.checked_sub(part.keys)?, bytes: self.bytes.checked_sub(part.bytes)? })
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}
