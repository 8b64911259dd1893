//! Flips bits in files of the data directory, as a failing disk would. Blocks: call it on a blocking thread.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Adjacent bytes in which one bit is flipped.
const BYTES_FLIPPED: usize = 3;
/// Turns a letter or digit into another one, so that text files remain text.
const BIT: u8 = 0x01;
/// Bits of a table are flipped after this part of it. Its data blocks come first, and damage to the rest of it, say a
/// Bloom filter, changes no answer and is not detected.
const TABLE_BYTES_PER_OFFSET: u64 = 8;
/// Depth of the directories that are searched.
const DEPTH_MAX: u32 = 4;
/// Prefixes of snapshots that are not complete.
const INCOMPLETE: [&str; 2] = ["making-", "incoming-"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataFile {
    Wal,
    RocksDb,
    Snapshot,
    Identity,
}

impl DataFile {
    pub const ALL: [DataFile; 4] = [DataFile::Wal, DataFile::RocksDb, DataFile::Snapshot, DataFile::Identity];

    pub fn name(self) -> &'static str {
        match self {
            DataFile::Wal => "wal",
            DataFile::RocksDb => "rocksdb",
            DataFile::Snapshot => "snapshot",
            DataFile::Identity => "identity",
        }
    }
}

/// Flips bits in the largest file of this kind. Returns which and where, or `None` if there is no file yet.
pub(super) fn flip_bits(data_dir: &Path, kind: DataFile) -> io::Result<Option<String>> {
    let Some((path, used_bytes)) = find_largest(data_dir, kind)? else { return Ok(None) };
    let at = used_bytes / if kind == DataFile::RocksDb { TABLE_BYTES_PER_OFFSET } else { 2 };
    if kind == DataFile::Snapshot {
        // The database may use the same file.
        replace_hard_link(&path)?;
    }
    let file = OpenOptions::new().read(true).write(true).open(&path)?;
    let mut bytes = [0; BYTES_FLIPPED];
    let read = file.read_at(&mut bytes, at)?;
    for byte in &mut bytes[..read] {
        *byte ^= BIT;
    }
    file.write_all_at(&bytes[..read], at)?;
    file.sync_data()?;
    let name = path.strip_prefix(data_dir).unwrap_or(&path);
    Ok(Some(format!("{read} bits of {} were flipped at byte {at}", name.display())))
}

/// The file with the most bytes in use, and their number.
fn find_largest(data_dir: &Path, kind: DataFile) -> io::Result<Option<(PathBuf, u64)>> {
    let (dir, depth, suffix) = match kind {
        DataFile::Wal => ("wal", 1, ".seg"),
        DataFile::RocksDb => ("rocksdb", DEPTH_MAX, ".sst"),
        DataFile::Snapshot => ("snapshots", DEPTH_MAX, ""),
        DataFile::Identity => ("", 1, "identity.json"),
    };
    let mut files = Vec::new();
    let dir =
        if matches!(kind, DataFile::Wal) { vaultdb_consensus::wal_dir(data_dir) } else { data_dir.join(dir) };
    list_files(&dir, depth, &mut files)?;
    files.retain(|path| path.to_string_lossy().ends_with(suffix));
    files.sort();
    let mut largest: Option<(PathBuf, u64)> = None;
    for path in files {
        let bytes = match used_bytes(&path, kind) {
            Ok(bytes) => bytes,
            // Purged or compacted since.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if bytes > largest.as_ref().map_or(0, |(_, bytes)| *bytes) {
            largest = Some((path, bytes));
        }
    }
    Ok(largest)
}

/// Without the zeros at the end of a segment of the log, which is written ahead of time.
fn used_bytes(path: &Path, kind: DataFile) -> io::Result<u64> {
    if kind != DataFile::Wal {
        return Ok(fs::metadata(path)?.len());
    }
    let last = fs::read(path)?.iter().rposition(|byte| *byte != 0);
    Ok(last.map_or(0, |last| last as u64 + 1))
}

fn list_files(dir: &Path, depth: u32, files: &mut Vec<PathBuf>) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        if INCOMPLETE.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            continue;
        }
        let kind = entry.file_type()?;
        if kind.is_file() {
            files.push(entry.path());
        } else if kind.is_dir() && depth > 1 {
            list_files(&entry.path(), depth - 1, files)?;
        }
    }
    Ok(())
}

fn replace_hard_link(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.nlink() == 1 {
        return Ok(());
    }
    let copy = path.with_extension("copy");
    fs::copy(path, &copy)?;
    fs::rename(&copy, path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tempfile::TempDir;

    use super::*;

    fn write(dir: &TempDir, name: &str, content: &[u8]) -> PathBuf {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// The positions at which a file differs from its old content.
    fn changes(path: &Path, old: &[u8]) -> Vec<usize> {
        let new = fs::read(path).unwrap();
        assert_eq!(new.len(), old.len());
        (0..old.len()).filter(|i| new[*i] != old[*i]).collect()
    }

    #[test]
    fn log_is_damaged_in_the_middle_of_its_data() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(flip_bits(dir.path(), DataFile::Wal).unwrap(), None);
        let long = [[7; 100].as_slice(), &[0; 900]].concat();
        let short = [[7; 50].as_slice(), &[0; 950]].concat();
        let other = write(&dir, "wal/0000000000000001.seg", &short);
        let hit = write(&dir, "wal/0000000000000002.seg", &long);
        let unfinished = write(&dir, "wal/0000000000000003.seg.new", &[7; 1000]);
        let flipped = flip_bits(dir.path(), DataFile::Wal).unwrap().unwrap();
        assert_eq!(flipped, "3 bits of wal/0000000000000002.seg were flipped at byte 50");
        assert_eq!(changes(&hit, &long), [50, 51, 52]);
        assert!(changes(&other, &short).is_empty() && changes(&unfinished, &[7; 1000]).is_empty());
    }

    #[test]
    fn snapshot_is_damaged_without_the_database() {
        let dir = tempfile::tempdir().unwrap();
        let table = write(&dir, "rocksdb/1/000004.sst", &[1; 400]);
        write(&dir, "rocksdb/1/000003.sst", &[1; 300]);
        write(&dir, "rocksdb/1/LOG", &[1; 900]);
        write(&dir, "snapshots/making-1/000009.sst", &[1; 900]);
        write(&dir, "snapshots/s-1/META", &[1; 10]);
        let linked = dir.path().join("snapshots/s-1/000004.sst");
        fs::hard_link(&table, &linked).unwrap();
        let flipped = flip_bits(dir.path(), DataFile::Snapshot).unwrap().unwrap();
        assert!(flipped.contains("snapshots/s-1/000004.sst"), "{flipped}");
        assert_eq!(changes(&linked, &[1; 400]), [200, 201, 202]);
        assert!(changes(&table, &[1; 400]).is_empty());
        let flipped = flip_bits(dir.path(), DataFile::RocksDb).unwrap().unwrap();
        assert!(flipped.contains("rocksdb/1/000004.sst"), "{flipped}");
        assert_eq!(changes(&table, &[1; 400]), [50, 51, 52]);
    }

    #[test]
    fn identity_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = write(&dir, "identity.json", b"0123456789");
        flip_bits(dir.path(), DataFile::Identity).unwrap().unwrap();
        assert_eq!(changes(&path, b"0123456789"), [5, 6, 7]);
    }
}
