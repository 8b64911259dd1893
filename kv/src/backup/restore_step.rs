//! What a restore reads from a backup file or an archive, and writes to a store.

use std::sync::Arc;

use super::decode::Piece;
use crate::attribution::Attribution;
use crate::follow::KeyChange;
use crate::lease::Lease;
use crate::tokens::Tokens;

/// All pieces of one backup come first, then any number of segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreStep {
    Backup(Piece),
    /// What the new cluster gets, right after the header. [`Piece::Credentials`] may be sealed or out of date, and has no effect.
    Credentials(Arc<Tokens>),
    /// Marks the new cluster as restored from an archive. It comes right after the header, too.
    FromArchive,
    /// Leases that later changes of this segment name.
    Leases(Vec<Lease>),
    /// In their order. They need not end with a revision.
    Changes(Vec<(KeyChange, Attribution)>),
    SegmentEnd,
    /// Everything was read and is intact. Steps that end without this one must be discarded.
    Complete,
}
