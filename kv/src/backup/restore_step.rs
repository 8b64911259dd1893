//! What a restore reads from a backup file or an archive, and writes to a store.

use super::decode::Piece;
use crate::follow::KeyChange;
use crate::lease::Lease;

/// All pieces of one backup come first, then any number of segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreStep {
    Backup(Piece),
    /// Leases that later changes of this segment name.
    Leases(Vec<Lease>),
    /// In their order. They need not end with a revision.
    Changes(Vec<KeyChange>),
    SegmentEnd,
    /// Everything was read and is intact. Steps that end without this one must be discarded.
    Complete,
}
