//! The error of a write for which a disk has no space.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The lack of disk space for which a node refuses a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// The name of the node whose disk is nearly full.
    pub node: String,
    pub free_bytes: u64,
    /// The free space at which the node accepts the write. Both numbers are 0 if they are unknown.
    pub needed_bytes: u64,
}

impl Shortage {
    /// Leaves the numbers out if they do not explain the shortage, as with a lack of inodes or a quota.
    pub fn new(node: String, free_bytes: u64, needed_bytes: u64) -> Self {
        match free_bytes < needed_bytes {
            true => Self { node, free_bytes, needed_bytes },
            false => Self { node, free_bytes: 0, needed_bytes: 0 },
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, free_bytes, needed_bytes } = self;
        write!(f, "the disk of {node} is nearly full")?;
        if *needed_bytes > 0 {
            write!(f, ": {free_bytes} bytes are free, {needed_bytes} are needed for writes")?;
        }
        Ok(())
    }
}
