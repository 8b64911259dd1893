//! The question and the answer.

use vaultdb_kv::{KeyBounds, Revision};

use crate::state::size::Size;

/// What a request scans unless it asks for exact sizes: about 500,000 keys on disk, or 3,500,000 in memory.
pub const USAGE_SCAN_BYTES: u64 = 192 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    Bytes,
    Keys,
    Writes,
}

impl Measure {
    /// The other two break ties.
    pub(super) fn rank(self, Size { keys, bytes }: Size, writes: u64) -> [u64; 3] {
        match self {
            Self::Bytes => [bytes, keys, writes],
            Self::Keys => [keys, bytes, writes],
            Self::Writes => [writes, bytes, keys],
        }
    }
}

#[derive(Debug, Clone)]
pub struct UsageRequest {
    pub prefix: Vec<u8>,
    /// Ends a folder. If it is empty, each key is a part.
    pub separator: Vec<u8>,
    pub largest_by: Measure,
    pub parts_max: usize,
    /// How far back writes are counted.
    pub window_ms: u64,
    /// Limits the scan of ranges of known size, and again that of the others.
    pub scan_bytes_max: u64,
}

impl UsageRequest {
    pub(crate) fn bounds(&self) -> KeyBounds {
        KeyBounds::prefix(&self.prefix)
    }

    /// The key up to the end of the first separator after the prefix.
    pub(super) fn folder_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let (rest, first) = (key.strip_prefix(&self.prefix[..])?, self.separator.first()?);
        let at =
            (0..rest.len()).find(|at| rest[*at] == *first && rest[*at..].starts_with(&self.separator))?;
        Some(&key[..self.prefix.len() + at + self.separator.len()])
    }

    pub(super) fn part_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        self.folder_of(key).unwrap_or(key)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsagePart {
    /// A key, or the prefix of a folder.
    pub name: Vec<u8>,
    pub is_folder: bool,
    pub size: Size,
    pub writes: u64,
    pub is_exact: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsageReport {
    pub revision: Revision,
    /// Largest first.
    pub parts: Vec<UsagePart>,
    /// Of all keys with the prefix.
    pub size: Size,
    pub is_exact: bool,
    pub writes: u64,
    /// The share of `size` that was not divided into parts.
    pub unread: Size,
    /// The time for which `writes` is complete.
    pub window_ms: u64,
}
