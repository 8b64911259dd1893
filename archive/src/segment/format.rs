//! The layout of a segment. Entries are encoded by position, so any change here needs a new [`VERSION`].

use serde::{Deserialize, Serialize};
use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;
use vaultdb_kv::{AuthorName, Key, LeaseId, LeaseTerms, Note, Revision, Value};

/// A segment begins with this name, the version, and the CRC-32C of both.
pub(super) const NAME: &[u8] = b"VaultDB changes\n";
pub(super) const VERSION: u8 = 3;
/// This version lacks [`Entry::Attributed`].
pub(super) const UNATTRIBUTED_VERSION: u8 = 2;
/// This version also lacks [`Entry::Follows`].
pub(super) const UNMARKED_VERSION: u8 = 1;
pub(super) const LENGTH_BYTES: usize = 4;
pub(super) const CHECKSUM_BYTES: usize = 4;
/// A frame ends with the entry that makes it this large.
pub(super) const FRAME_BYTES: usize = 256 * 1024;
pub(super) const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX_MAX + (1 << 20);

pub(super) fn magic(version: u8) -> Vec<u8> {
    let mut magic = [NAME, &[version]].concat();
    magic.extend(crc32c::crc32c(&magic).to_be_bytes());
    magic
}

/// Continues that of the frame before, so that it also detects frames that are missing or exchanged.
pub(super) fn checksum(previous: u32, length: &[u8], entries: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(previous, length), entries)
}

#[derive(Serialize, Deserialize)]
pub(super) enum Entry {
    Begin {
        cluster_id: String,
        after: Revision,
    },
    /// Of the changes that follow.
    Revision {
        revision: Revision,
        time_ms: u64,
    },
    Put {
        key: Key,
        value: Value,
        created: Revision,
        version: u64,
        lease: Option<LeaseId>,
    },
    Delete {
        key: Key,
    },
    Lease {
        terms: LeaseTerms,
        /// See [`Lease::saved_grant`](vaultdb_kv::Lease::saved_grant).
        grant: u64,
    },
    End {
        revision: Revision,
    },
    /// The mark of the revision after which the segment begins.
    Follows {
        mark: u64,
    },
    /// The author and the note of the current revision. This comes before its first change.
    Attributed {
        author: Option<AuthorName>,
        note: Option<Note>,
    },
}
