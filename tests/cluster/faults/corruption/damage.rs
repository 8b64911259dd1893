//! Damages the files of a node.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::rebuild::{REBUILT_LIMIT, UNFIT};
use crate::support::{eventually, vaultdb, Cluster};

const FLUSHED_LIMIT: Duration = Duration::from_secs(30);
const FLIPS_MAX: usize = 10;

/// Whether a file name has this extension, or this prefix before its number.
fn is_of(name: &str, kind: &str) -> bool {
    name.ends_with(kind) || name.starts_with(&format!("{kind}-0"))
}

/// Sorted files of a kind under `dir`, except quarantined files and snapshots.
fn files(dir: &Path, kind: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut todo = vec![dir.to_path_buf()];
    while let Some(next) = todo.pop() {
        // Files may be deleted while the directory is read.
        for entry in fs::read_dir(&next).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() && !name.starts_with("quarantined") && name != "snapshots" {
                todo.push(path);
            } else if is_of(&name, kind) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// A byte of a file in which a bit was flipped.
pub struct Flipped {
    file: fs::File,
    place: u64,
    damaged_byte: u8,
}

impl Flipped {
    /// A compaction can replace a damaged table from the block cache. The log writes its last page again from memory.
    fn is_gone(&self) -> bool {
        let mut byte = [0];
        self.file.read_at(&mut byte, self.place).unwrap();
        self.file.metadata().unwrap().nlink() == 0 || byte != [self.damaged_byte]
    }
}

/// Flips a bit near the beginning of a file's content, in place. In a table, the bit must be in
/// the first data block: damage after the last data block changes no result and is not detected.
fn flip(path: &Path, content: &[u8], used: usize) -> Flipped {
    let place = (used / 8).min(if is_of(&path.to_string_lossy(), ".sst") { 40 } else { used });
    let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let damaged_byte = content[place] ^ 4;
    file.write_all_at(&[damaged_byte], place as u64).unwrap();
    println!("flipped a bit at byte {place} of {}", path.display());
    Flipped { file, place: place as u64, damaged_byte }
}

/// Waits for a file of a kind, and flips a bit in the newest one that is not empty.
pub fn flip_one(data: &Path, kind: &str) -> Flipped {
    let found = eventually(&format!("{} has {kind}", data.display()), FLUSHED_LIMIT, || {
        let newest = files(data, kind).into_iter().rev().find_map(|path| {
            let content = fs::read(&path).ok()?;
            // The rest of a log segment is zeros.
            let used = content.iter().rposition(|byte| *byte != 0)?;
            Some((path, content, used))
        });
        newest.ok_or_else(|| "none".to_owned())
    });
    flip(&found.0, &found.1, found.2)
}

/// Flips bits until the running node detects one and exits. If the damage goes away unread, another bit is flipped.
pub fn flip_until_found(cluster: &mut Cluster, victim: usize, kind: &str) {
    let data = cluster.nodes[victim].data.clone();
    for _ in 0..FLIPS_MAX {
        let flipped = flip_one(&data, kind);
        let found = eventually(&format!("{kind}: the damage is found, or gone"), REBUILT_LIMIT, || {
            if let Some(code) = cluster.nodes[victim].exited() {
                assert_eq!(code, Some(UNFIT), "{kind}:\n{}", cluster.nodes[victim].log_tail());
                return Ok(true);
            }
            match flipped.is_gone() {
                true => Ok(false),
                false => Err("the node runs, and the file is still damaged".to_owned()),
            }
        });
        // A compaction may replace a table from the block cache just while a read finds its damage.
        let is_intact = || vaultdb().arg("check").arg(&data).output().unwrap().status.success();
        match found {
            true if kind == ".sst" && is_intact() => {
                cluster.restart(victim);
                cluster.wait_formed();
            }
            true => return,
            false => {}
        }
        println!("{kind}: the damage is gone");
    }
    panic!("{kind}: {FLIPS_MAX} flipped bits went away before anybody read them");
}

/// Kills a node, and flips a bit in a file that it needs. The kill can leave an unfinished table, which the next start must delete.
pub fn kill_and_flip(cluster: &mut Cluster, victim: usize, kind: &str) {
    let data = cluster.nodes[victim].data.clone();
    for _ in 0..FLIPS_MAX {
        cluster.kill9(victim);
        let flipped = flip_one(&data, kind);
        if kind != ".sst" || !vaultdb().arg("check").arg(&data).output().unwrap().status.success() {
            return;
        }
        println!("the table is not part of the database");
        cluster.restart(victim);
        eventually("the unfinished table is deleted", REBUILT_LIMIT, || {
            flipped.is_gone().then_some(()).ok_or_else(|| "`check` has overlooked its damage".to_owned())
        });
        cluster.wait_formed();
    }
    panic!("{FLIPS_MAX} kills in a row have left an unfinished table");
}

/// Flips a bit in each table under a directory.
pub fn flip_tables(dir: &Path) {
    for path in files(dir, ".sst") {
        // A snapshot that was replaced may just be removed.
        if let Ok(content) = fs::read(&path) {
            flip(&path, &content, content.len());
        }
    }
}

/// Cuts off the second half of a log that has only one segment.
pub fn shorten_log(data: &Path) {
    let path = files(data, ".seg").remove(0);
    let content = fs::read(&path).unwrap();
    fs::write(path, &content[..content.iter().rposition(|byte| *byte != 0).unwrap() / 2]).unwrap();
}

/// All files of a stopped node, except its snapshots.
pub fn contents(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    files(data, "").into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}
