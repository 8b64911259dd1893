//! A backup and the changes after it become the state of an empty store.

use std::collections::BTreeMap;

use vaultdb_kv::backup::{BackupSummary, Piece, Record, RestoreStep};
use vaultdb_kv::follow::KeyChange;
use vaultdb_kv::{Attribution, KeyBounds, Lease, LeaseId, LeaseTerms, Ttl, Versioned, Versions};
use vaultdb_storage::{AppliedState, Size};

use crate::common::history::state_at;
use crate::common::store::{at, key, open, refused};
use crate::inline_values::{listing_bytes, noise};

/// A backup with these blocks, and what follows it.
pub fn steps(blocks: Vec<Vec<Record>>, later: Vec<RestoreStep>) -> impl Iterator<Item = RestoreStep> {
    let end = Piece::End(BackupSummary { keys: 0, bytes: 0, sha256: String::new(), credentials: None });
    let backup = blocks.into_iter().map(Piece::Block).chain([end]).map(RestoreStep::Backup);
    backup.chain(later).chain([RestoreStep::Complete])
}

fn target() -> AppliedState {
    let (membership, version) = (Some((at(9), b"m".as_ref().into())), Versions::of_this_build().newest);
    AppliedState { log_id: Some(at(9)), membership, revision: 1_000, version }
}

fn record(number: u64, value: &'static str, lease: i64) -> Record {
    (
        key(number),
        Versioned { lease: LeaseId::new(lease), ..Versioned::new(value.into(), 5) },
        Attribution::default(),
    )
}

fn put(number: u64, value: &'static str, lease: i64) -> (KeyChange, Attribution) {
    let (key, stored, attribution) = record(number, value, lease);
    (KeyChange::put(key, stored), attribution)
}

fn delete(number: u64) -> (KeyChange, Attribution) {
    (KeyChange::delete(key(number), 6), Attribution::default())
}

fn leases(ids: &[i64]) -> Vec<Lease> {
    let terms =
        |id| LeaseTerms { id: LeaseId::new(id).unwrap(), ttl: Ttl::try_from(7).unwrap(), owner: None };
    ids.iter().map(|id| Lease::new(terms(*id), 0, 0)).collect()
}

#[test]
fn changes_keep_counts_and_sizes_exact() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = (0..30).map(|block| (0..100).map(|n| record(block * 100 + n, "old", 0)).collect()).collect();
    let later = vec![
        RestoreStep::Changes(vec![put(1, "first", 0), delete(2), put(1, "second", 0), delete(9_000)]),
        RestoreStep::Changes(vec![put(5_000, "gone", 0), put(2, "back", 0), delete(3), delete(5_000)]),
    ];
    assert_eq!(open(dir.path()).restore(&target(), steps(blocks, later), 1).unwrap(), 2_999);
    let store = open(dir.path());
    let found = [1, 2, 3, 4, 5_000].map(|number| store.get(&key(number)).unwrap().map(|found| found.value));
    assert_eq!(found, [Some("second".into()), Some("back".into()), None, Some("old".into()), None]);
    let key_bytes: usize = (0..3_000).filter(|n| *n != 3).map(|number| key(number).as_bytes().len()).sum();
    let size = Size { keys: 2_999, bytes: key_bytes as u64 + 2_999 * 3 + 3 + 1 };
    assert_eq!(store.measure(&KeyBounds::default()).unwrap(), Some((size, 1_000)));
}

/// All values have one revision, so only their numbers tell them apart.
#[test]
fn large_values_are_stored_apart() {
    let dir = tempfile::tempdir().unwrap();
    let large = |number, seed| (key(number), Versioned::new(noise(seed, 8_000), 5));
    let mut expected: BTreeMap<_, _> = (0..200).map(|number| large(number, number)).collect();
    let blocks = vec![expected
        .clone()
        .into_iter()
        .map(|(key, stored)| (key, stored, Attribution::default()))
        .collect()];
    let changed: Vec<_> = (150..300).map(|number| large(number, 1_000 + number)).collect();
    expected.extend(changed.clone());
    let changes = changed
        .into_iter()
        .map(|(key, stored)| (KeyChange::put(key, stored), Attribution::default()))
        .collect();
    let store = open(dir.path());
    store.restore(&target(), steps(blocks, vec![RestoreStep::Changes(changes)]), 1).unwrap();
    assert!(listing_bytes(&store) < 100_000);
    assert_eq!(state_at(&store, 1_000), Ok(expected));
    assert_eq!(store.follow().copied_records, 350);
}

#[test]
fn leases_follow_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = vec![vec![record(1, "", 1), record(2, "", 2), record(3, "", 9)]];
    let later = vec![
        RestoreStep::Leases(leases(&[4, 5])),
        RestoreStep::Changes(vec![put(1, "", 4), delete(2), put(4, "", 8)]),
        RestoreStep::Changes(vec![put(5, "", 2)]),
        RestoreStep::SegmentEnd,
    ];
    let granted = RestoreStep::Backup(Piece::Leases(leases(&[1, 2, 3])));
    open(dir.path()).restore(&target(), [granted].into_iter().chain(steps(blocks, later)), 1).unwrap();
    let store = open(dir.path());
    let known = store.leases();
    let describe = |lease: &Lease| {
        let keys = store.history().unwrap().lease_keys(lease.terms.id, None, usize::MAX).unwrap();
        (lease.terms.id.get(), lease.terms.ttl.seconds(), lease.is_ending(), keys)
    };
    let expected = [
        (2, 7, false, vec![key(5)]),
        (3, 7, false, vec![]),
        (4, 7, false, vec![key(1)]),
        (8, 60, false, vec![key(4)]),
        (9, 1, true, vec![key(3)]),
    ];
    assert_eq!(known.after(None).map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn steps_that_end_early_are_refused() {
    for count in 0..3 {
        let dir = tempfile::tempdir().unwrap();
        let cut = steps(vec![vec![record(1, "v", 0)]], vec![]).take(count);
        assert!(refused(open(dir.path()).restore(&target(), cut, 1)), "{count} steps");
    }
}
