//! Recognizes a backup that its owner has compressed or encrypted, so that it is not reported as damaged.

use std::path::Path;

use crate::failure::Failure;

const AGE: &str = "age -d -i KEY";
/// Each row has the first bytes of a file, its packing, and the command that unpacks it.
const PACKINGS: [(&[u8], &str, &str); 6] = [
    (b"\x1f\x8b", "gzip", "gzip -dc"),
    (b"\xfd7zXZ", "xz", "xz -dc"),
    (b"BZh", "bzip2", "bzip2 -dc"),
    (b"PK\x03\x04", "ZIP", "unzip -p"),
    (b"age-encryption.org/", "age", AGE),
    (b"-----BEGIN AGE ", "age", AGE),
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
            return Self(Some(("zstd", "zstd -dc")));
        }
        Self(
            PACKINGS
                .into_iter()
                .find_map(|(magic, name, command)| first_bytes.starts_with(magic).then_some((name, command))),
        )
    }

    /// Replaces the failure to read a packed file. The read is tried first, because it succeeds for a small file from `zstd`.
    pub fn explain(self, file: &Path, failure: Failure) -> Failure {
        let Some((name, command)) = self.0 else { return failure };
        Failure::Other(format!(
            "{} is packed with {name}: unpack it first, with `{command} FILE > BACKUP`",
            file.display()
        ))
    }
}
