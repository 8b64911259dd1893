//! Constants of the backup format.

use crate::sha256::SHA256_BYTES;

/// Every backup begins with this name and a version, and from format 1 on with the CRC-32C of both.
pub(super) const NAME: &[u8] = b"VaultDB backup\n";
pub(super) const MAGIC_BYTES: usize = NAME.len() + 1 + CHECKSUM_BYTES;

/// The request header with which a client names the newest format that it reads. Format 2 leaves out the credentials.
pub const FORMAT_HEADER: &str = "vault-backup-format";

/// Each release reads its own format and all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupFormat {
    /// Release 0.1.0 wrote this format. Its version is 1, too, but no checksum follows.
    V0 = 0,
    /// Release 0.2.0 introduced this format.
    V1 = 1,
    /// Release 0.3.0 added leases, and the create revision and version of each key.
    V2 = 2,
    /// Release 0.5.0 added the tokens, users and roles of a secure cluster.
    V3 = 3,
    /// Release 0.10.0 added the time, author and note of each key.
    V4 = 4,
}

impl BackupFormat {
    pub const NEWEST: Self = Self::V4;

    /// Returns the newest format whose number is at most this one.
    pub(super) fn up_to(number: u8) -> Self {
        match number {
            0 => Self::V0,
            1 => Self::V1,
            2 => Self::V2,
            3 => Self::V3,
            _ => Self::NEWEST,
        }
    }

    pub(super) fn magic(self) -> Vec<u8> {
        match self {
            Self::V0 => [NAME, &[1]].concat(),
            Self::V1 | Self::V2 | Self::V3 | Self::V4 => magic(self as u8),
        }
    }
}

pub(super) fn magic(version: u8) -> Vec<u8> {
    let mut magic = [NAME, &[version]].concat();
    magic.extend(crc32c::crc32c(&magic).to_be_bytes());
    magic
}

/// The kinds of frames. A backup has a header, perhaps credentials, any number of leases and blocks, and a trailer.
pub(super) const HEADER: u8 = b'H';
pub(super) const CREDENTIALS: u8 = b'C';
/// This frame ends the credentials.
pub(super) const SECURITY: u8 = b'S';
pub(super) const LEASES: u8 = b'L';
pub(super) const BLOCK: u8 = b'B';
pub(super) const TRAILER: u8 = b'T';
/// The head of a frame has its kind and the length of its payload.
pub(super) const FRAME_HEAD_BYTES: usize = 1 + 4;
/// A frame ends with the CRC-32C of its head and payload.
pub(super) const CHECKSUM_BYTES: usize = 4;
pub(super) const HEADER_BYTES_MAX: usize = 64 * 1024;
/// A block has one item with a value of the largest configurable size, or several smaller ones.
pub(super) const BLOCK_BYTES_MAX: usize = 17 << 20;
/// The limit on all frames with credentials together. The most tokens, users and roles that a cluster can have take 400 MB.
pub(super) const CREDENTIAL_BYTES_MAX: u64 = 512 << 20;
/// The size of a record's lengths and revision. A record has at least this much besides its key and value.
pub const RECORD_HEAD_BYTES: usize = 2 + 4 + 8;
/// This bit of the key's length is set if the create revision and the version follow the head. Otherwise the key has version 1.
pub(super) const HAS_VERSION: u16 = 1 << 15;
pub(super) const VERSION_BYTES: usize = 8 + 8;
/// This bit of the key's length is set if the id of its lease comes next.
pub(super) const HAS_LEASE: u16 = 1 << 14;
pub(super) const LEASE_ID_BYTES: usize = 8;
/// This bit of the key's length is set if the value is followed by the length of an attribution (u16), and by the attribution.
pub(super) const HAS_ATTRIBUTION: u16 = 1 << 13;
/// The head of a lease has its id, its TTL, the time of its grant, and the length of its owner.
pub(super) const LEASE_HEAD_BYTES: usize = LEASE_ID_BYTES + 8 + 8 + 1;
/// The trailer has the number of keys, the number of bytes before it, and the SHA-256 of those bytes.
pub(super) const TRAILER_BYTES: usize = 8 + 8 + SHA256_BYTES;

/// The summary of a complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    pub keys: u64,
    pub bytes: u64,
    /// The hash of everything before the trailer, in hexadecimal.
    pub sha256: String,
    /// A description of the credentials, if the backup has any.
    pub credentials: Option<String>,
}
