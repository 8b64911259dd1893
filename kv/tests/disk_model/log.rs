//! The entries that some node still has, and what they do to a store.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    Put = 1,
    Delete,
    /// This discards the whole history.
    Compact,
}

/// The values of a node. Everything else in its store has a fixed size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Store {
    pub live: u8,
    /// These are deleted, but the history holds them.
    pub deleted: u8,
}

impl Store {
    pub fn values(self) -> u8 {
        self.live + self.deleted
    }

    pub fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Put => self.live += 1,
            Entry::Delete => *self = Self { live: self.live - 1, deleted: self.deleted + 1 },
            Entry::Compact => self.deleted = 0,
        }
    }
}

/// The log of a node has ended before the first entry of all others, so only a snapshot can bring it back.
pub const BEHIND: u8 = 0;
/// Indexes are renumbered so that the first entry follows this one. That keeps the number of states finite.
pub const ORIGIN: u8 = 1;

/// The log of each node is a range of this one. An entry takes two bits at its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Log(pub u32);

impl Log {
    pub fn get(self, index: u8) -> Entry {
        match (self.0 >> (2 * index)) & 3 {
            1 => Entry::Put,
            2 => Entry::Delete,
            3 => Entry::Compact,
            _ => panic!("there is no entry {index}"),
        }
    }

    pub fn append(&mut self, index: u8, entry: Entry) {
        self.0 |= (entry as u32) << (2 * index);
    }

    /// Keeps the entries after one index and up to another.
    pub fn range(self, after: u8, last: u8) -> Self {
        Self(self.after(after).0 & ((4 << (2 * last)) - 1))
    }

    pub fn after(self, index: u8) -> Self {
        Self(self.0 & !((4 << (2 * index)) - 1))
    }

    /// Lowers all indexes.
    pub fn shifted(self, by: u8) -> Self {
        Self(self.0 >> (2 * by))
    }

    pub fn puts(self) -> u8 {
        (self.0 & !(self.0 >> 1) & 0x5555_5555).count_ones() as u8
    }

    pub fn has_compaction(self) -> bool {
        self.0 & (self.0 >> 1) & 0x5555_5555 != 0
    }
}
