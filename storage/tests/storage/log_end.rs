//! The end mark shows a log that has lost its end, and the segments after a damaged one stay usable.

use std::fs;
use std::path::{Path, PathBuf};

use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{DiskLog, LogOptions, StorageError, Vote, END_MARK};

use crate::common::log::{all, append, id, segment_files, small_segments, Blob};

const OWNER: &str = "instance";
const ENTRIES: u64 = 34;
const VOTE: Vote = Vote { term: 1, node_id: 1, committed: true };
const HARMS: [fn(&Path); 3] = [
    |path| fs::remove_file(path).unwrap(),
    |path| fs::write(path, &fs::read(path).unwrap()[..1024]).unwrap(),
    |path| fs::write(path, [&fs::read(path).unwrap()[..1024], &[0; 3072]].concat()).unwrap(),
];

fn options(owner: &str) -> LogOptions {
    LogOptions { owner: Some(owner.into()), ..small_segments() }
}

/// Also returns its segments that are in use.
fn filled(wal: &Path) -> (DiskLog<Blob>, Vec<PathBuf>) {
    let log = DiskLog::open(wal, options(OWNER)).unwrap();
    durably(|done| log.save_vote(VOTE, done)).unwrap();
    (0..=ENTRIES).for_each(|index| append(&log, vec![(id(1, index), Blob(vec![1; 100]))]));
    let is_used = |path: &PathBuf| fs::read(path).is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 0));
    (log, segment_files(wal).into_iter().filter(is_used).collect())
}

#[test]
fn a_lost_end_is_damage() {
    for harm in HARMS {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("wal");
        let (_, segments) = filled(&wal);
        harm(segments.last().unwrap());
        assert!(matches!(DiskLog::<Blob>::open(&wal, options(OWNER)), Err(StorageError::Corrupt { .. })));
        assert_eq!(DiskLog::<Blob>::inspect(&wal, Some(OWNER)).unwrap().intact, None);
    }
}

#[test]
fn a_mark_that_is_damaged_or_of_another_log_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let wal = dir.path().join("wal");
    drop(filled(&wal));
    fs::write(dir.path().join(END_MARK), [0xff; 512]).unwrap();
    assert_eq!(DiskLog::<Blob>::open(&wal, options(OWNER)).unwrap().bounds().last, Some(id(1, ENTRIES)));
    fs::remove_dir_all(&wal).unwrap();
    assert!(DiskLog::<Blob>::open(&wal, options(OWNER)).is_err(), "the mark was written again");
    assert_eq!(DiskLog::<Blob>::open(&wal, options("other")).unwrap().bounds().last, None);
}

#[test]
fn damaged_old_segments_are_given_up_only_for_a_state_that_covers_them() {
    for (harm, place) in HARMS.into_iter().flat_map(|harm| [(harm, 0), (harm, 2)]) {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("wal");
        let (log, segments) = filled(&wal);
        harm(&segments[place]);
        assert!(log.scrub(&mut |_| true).unwrap_err().is_damage());
        drop(log);
        let report = DiskLog::<Blob>::inspect(&wal, Some(OWNER)).unwrap();
        let intact = report.intact.unwrap();
        // A segment has eight batches, and the vote is the first of all.
        assert_eq!((report.damage.is_some(), intact.first_index), (true, 8 * place as u64 + 7));
        let keep = |index| DiskLog::<Blob>::keep_intact(&wal, options(OWNER), intact, Some(id(1, index)));
        keep(intact.first_index - 2).unwrap_err();
        keep(intact.first_index - 1).unwrap();
        let log = DiskLog::<Blob>::open(&wal, options(OWNER)).unwrap();
        assert_eq!(log.vote(), Some(VOTE));
        assert!(all(&log).iter().map(|(id, _)| id.index).eq(intact.first_index..=ENTRIES));
    }
}
