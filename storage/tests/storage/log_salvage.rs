//! A forced recovery keeps every entry of a damaged log that still follows the state.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{DiskLog, LogId, Vote};

use crate::common::log::{append, entry, id, open, segment_files, Blob};

const SECTOR_BYTES: u64 = 512;

/// Each entry is a batch of one sector.
fn write_entries(dir: &Path, term: u64, indexes: std::ops::Range<u64>) {
    let log = open(dir);
    indexes.for_each(|index| append(&log, vec![entry(term, index)]));
}

fn damage(dir: &Path, at: u64, mask: u8) {
    let file = OpenOptions::new().read(true).write(true).open(&segment_files(dir)[0]).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ mask], at).unwrap();
}

fn last_sector(dir: &Path) -> u64 {
    let content = std::fs::read(&segment_files(dir)[0]).unwrap();
    content.iter().rposition(|byte| *byte != 0).unwrap() as u64 / SECTOR_BYTES
}

fn salvaged(dir: &Path, applied: Option<LogId>) -> Vec<LogId> {
    assert!(DiskLog::<Blob>::inspect(dir, None).unwrap().damage.is_some());
    let mut ids = Vec::new();
    let last = DiskLog::<Blob>::salvage(dir, applied, |id, blob| {
        assert!(blob.0.is_empty() || blob == entry(id.term, id.index).1);
        ids.push(id);
        Ok(())
    });
    assert_eq!(last.unwrap(), ids.last().copied().or(applied));
    ids
}

#[test]
fn one_flipped_bit_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    write_entries(dir.path(), 1, 0..6);
    for at in [0, 9, 30, 300, 508, 511].map(|at| 2 * SECTOR_BYTES + at) {
        damage(dir.path(), at, 4);
        assert_eq!(salvaged(dir.path(), None).len(), 6, "byte {at}");
        damage(dir.path(), at, 4);
    }
}

#[test]
fn a_lost_entry_ends_the_log_unless_the_state_has_it() {
    let dir = tempfile::tempdir().unwrap();
    write_entries(dir.path(), 1, 0..6);
    damage(dir.path(), 2 * SECTOR_BYTES + 30, 0xff);
    assert_eq!(salvaged(dir.path(), Some(id(1, 0))), [id(1, 1)]);
    assert_eq!(salvaged(dir.path(), Some(id(1, 3))), [id(1, 4), id(1, 5)]);
    assert_eq!(salvaged(dir.path(), Some(id(1, 5))), []);
}

#[test]
fn a_lost_vote_loses_no_entry() {
    let dir = tempfile::tempdir().unwrap();
    write_entries(dir.path(), 1, 0..3);
    let log = open(dir.path());
    durably(|done| log.save_vote(Vote { term: 2, node_id: 1, committed: true }, done)).unwrap();
    let vote = last_sector(dir.path());
    append(&log, vec![(id(2, 3), Blob(Vec::new()))]);
    append(&log, vec![entry(2, 4)]);
    drop(log);
    damage(dir.path(), vote * SECTOR_BYTES + 30, 0xff);
    assert_eq!(salvaged(dir.path(), None), [id(1, 0), id(1, 1), id(1, 2), id(2, 3), id(2, 4)]);
}

#[test]
fn entries_of_two_histories_are_never_joined() {
    let dir = tempfile::tempdir().unwrap();
    write_entries(dir.path(), 1, 0..3);
    let log = open(dir.path());
    log.truncate_after(Some(id(1, 1))).unwrap();
    append(&log, vec![entry(2, 2)]);
    drop(log);
    let end = last_sector(dir.path()) + 1;
    write_entries(dir.path(), 2, 3..5);
    // The truncation is lost, with the entry that has replaced the last one of the first term.
    (3..end).for_each(|sector| damage(dir.path(), sector * SECTOR_BYTES + 30, 0xff));
    assert_eq!(salvaged(dir.path(), None), [id(1, 0), id(1, 1), id(1, 2)]);
}
