//! CRC-32 of whole files. The checksum of an immutable file is computed once, not for every snapshot that contains it.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crc32fast::Hasher;
use parking_lot::Mutex;

use super::description::{SnapshotFile, SnapshotMeta};
use crate::engine::rocksdb::database::IMMUTABLE_SUFFIX;
use crate::error::StorageError;
use crate::types::{Throttle, SCRUB_CHUNK_BYTES};

/// Identifies an immutable file, also by its other hard links. A file that reuses the inode has another time.
#[derive(PartialEq, Eq, Hash)]
struct FileIdentity {
    name: String,
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

/// Checksums of the immutable files in the current snapshot.
#[derive(Default)]
pub(super) struct ChecksumCache {
    known: Mutex<HashMap<FileIdentity, u32>>,
}

impl ChecksumCache {
    /// Describes the file `dir/name`. Reads it unless its checksum is known.
    pub(super) fn describe(&self, dir: &Path, name: String) -> Result<SnapshotFile, StorageError> {
        let path = dir.join(&name);
        let found = fs::metadata(&path).map_err(StorageError::cannot("read", &path))?;
        let known = self.known.lock().get(&FileIdentity::new(&name, &found)).copied();
        let crc32 = match known {
            Some(crc32) => crc32,
            None => hash_file(&path)?.1.finalize(),
        };
        Ok(SnapshotFile { name, bytes: found.len(), crc32 })
    }

    /// Replaces the known checksums by those of the snapshot in `dir`.
    pub(super) fn set(&self, dir: &Path, meta: &SnapshotMeta) {
        let immutable = meta.files.iter().filter(|file| file.name.ends_with(IMMUTABLE_SUFFIX));
        let known = immutable.filter_map(|file| {
            let found = fs::metadata(dir.join(&file.name)).ok()?;
            Some((FileIdentity::new(&file.name, &found), file.crc32))
        });
        *self.known.lock() = known.collect();
    }
}

impl FileIdentity {
    fn new(name: &str, found: &fs::Metadata) -> Self {
        Self {
            name: name.to_owned(),
            device: found.dev(),
            inode: found.ino(),
            bytes: found.len(),
            modified: (found.mtime(), found.mtime_nsec()),
        }
    }
}

/// Reads a whole file and returns its size and checksum.
pub(super) fn hash_file(path: &Path) -> Result<(u64, Hasher), StorageError> {
    let file = File::open(path).map_err(StorageError::cannot("read", path))?;
    Ok(hash_opened(path, file, &mut |_| true)?.expect("it is not stopped"))
}

/// Like [`hash_file`]; `None` if `throttle` stopped it.
pub(super) fn hash_opened(
    path: &Path,
    mut file: File,
    throttle: Throttle<'_>,
) -> Result<Option<(u64, Hasher)>, StorageError> {
    let (mut bytes, mut hasher) = (0, Hasher::new());
    let mut buffer = vec![0; SCRUB_CHUNK_BYTES];
    loop {
        let read = file.read(&mut buffer).map_err(StorageError::cannot("read", path))?;
        if read == 0 {
            return Ok(Some((bytes, hasher)));
        }
        hasher.update(&buffer[..read]);
        bytes += read as u64;
        if !throttle(read as u64) {
            return Ok(None);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::types::AppliedState;

    /// A known checksum applies to every hard link of an immutable file, but not to a file that replaced it.
    #[test]
    fn checksums_are_known_by_identity() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        fs::create_dir(&one).unwrap();
        fs::create_dir(&two).unwrap();
        fs::write(one.join("1.sst"), b"data").unwrap();
        fs::write(one.join("CURRENT"), b"1").unwrap();
        let checksums = ChecksumCache::default();
        let describe = |dir: &Path, name: &str| checksums.describe(dir, name.into()).unwrap();
        let real = describe(&one, "1.sst");
        assert_eq!((real.bytes, real.crc32), (4, crc32fast::hash(b"data")));

        // The wrong checksum 7 shows that the file is not read.
        let file = |name: &str, bytes| SnapshotFile { name: name.into(), bytes, crc32: 7 };
        let files = vec![file("1.sst", 4), file("CURRENT", 1), file("gone.sst", 4)];
        checksums.set(&one, &SnapshotMeta { id: "s".into(), applied: AppliedState::default(), files });
        fs::hard_link(one.join("1.sst"), two.join("1.sst")).unwrap();
        assert_eq!(describe(&two, "1.sst").crc32, 7);
        assert_eq!(describe(&one, "CURRENT").crc32, crc32fast::hash(b"1"), "it may change");
        fs::remove_file(two.join("1.sst")).unwrap();
        fs::write(two.join("1.sst"), b"atad").unwrap();
        assert_eq!(describe(&two, "1.sst").crc32, crc32fast::hash(b"atad"));
    }
}
