//! The staging area of a following cluster: entries in the engine that no read of keys sees (ADR 33).
//!
//! Invariant: the name of an entry has a [sequence number](vaultdb_kv::follow::FollowState::sequence), and those are never used
//! again. So it does not matter when a node removes discarded entries.

use bytes::Bytes;
use vaultdb_kv::Key;

const PART: u8 = 0;
const MARK: u8 = 1;
const AMENDMENT: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct StagingChanges {
    /// Of all entries. A batch that discards adds none.
    pub(crate) discards: bool,
    pub(crate) entries: Vec<(Vec<u8>, Bytes)>,
}

/// Of the encoded changes that the command with this sequence number has staged.
pub(crate) fn part_name(sequence: u64) -> Vec<u8> {
    [&[PART][..], &sequence.to_be_bytes()].concat()
}

/// Like [`part_name`], for the events that amend a copy.
pub(crate) fn amendment_name(sequence: u64) -> Vec<u8> {
    [&[AMENDMENT][..], &sequence.to_be_bytes()].concat()
}

/// Of an entry which says that a staged event changes the key. In a revision it is empty, and in a copy it has the sequence number of
/// the key's last amendment. `first` is the sequence number of the first part.
pub(crate) fn mark_name(first: u64, key: &Key) -> Vec<u8> {
    [&[MARK][..], &first.to_be_bytes(), key.as_bytes()].concat()
}

pub(crate) fn is_mark(name: &[u8]) -> bool {
    name.first() == Some(&MARK)
}
