//! Recognizes a backup that its owner has packed or encrypted, so that it is not reported as damaged.

use std::path::Path;

use crate::failure::Failure;

const AGE: &str = "age -d -i KEY FILE > BACKUP";
const TAR_MAGIC: &[u8] = b"ustar";
const TAR_MAGIC_OFFSET: usize = 257;
/// No packing needs more of a file's beginning.
pub const FIRST_BYTES: usize = TAR_MAGIC_OFFSET + TAR_MAGIC.len();
/// Each row has an offset, the bytes that a file has there, its packing, and the command that unpacks it.
const PACKINGS: [(usize, &[u8], &str, &str); 7] = [
    (0, b"\x1f\x8b", "gzip", "gzip -dc FILE > BACKUP"),
    (0, b"\xfd7zXZ", "xz", "xz -dc FILE > BACKUP"),
    (0, b"BZh", "bzip2", "bzip2 -dc FILE > BACKUP"),
    (0, b"PK\x03\x04", "ZIP", "unzip FILE"),
    (0, b"age-encryption.org/", "age", AGE),
    (0, b"-----BEGIN AGE ", "age", AGE),
    (TAR_MAGIC_OFFSET, TAR_MAGIC, "tar", "tar -xf FILE"),
];
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
/// The command `zstd` sets this bit after the magic, and an archive does not (RFC 8878, section 3.1.1.1.1.5).
const ZSTD_CHECKSUM_FLAG: u8 = 1 << 2;

#[derive(Debug, Clone, Copy)]
pub struct Packing(Option<(&'static str, &'static str)>);

impl Packing {
    pub fn of(first_bytes: &[u8]) -> Self {
        if matches!(first_bytes.strip_prefix(ZSTD_MAGIC), Some([flags, ..]) if flags & ZSTD_CHECKSUM_FLAG != 0)
        {
            return Self(Some(("zstd", "zstd -dc FILE > BACKUP")));
        }
        let has =
            |offset, magic| first_bytes.get(offset..).is_some_and(|rest: &[u8]| rest.starts_with(magic));
        let found = PACKINGS.into_iter().find(|(offset, magic, ..)| has(*offset, *magic));
        Self(found.map(|(.., name, command)| (name, command)))
    }

    /// Replaces the failure to read a packed file. The read is tried first, because it succeeds for a small file from `zstd`.
    pub fn explain(self, file: &Path, failure: Failure) -> Failure {
        let Some((name, command)) = self.0 else { return failure };
        Failure::Other(format!("{} is packed with {name}: unpack it first, with `{command}`", file.display()))
    }
}
