//! Damage to acknowledged data is reported, never repaired or silently skipped.

use proptest::prelude::*;

use super::super::{record, sector, segment};
use super::*;

/// A segment with several batches and every kind of record.
fn small_log() -> (Image, Vec<(LogId, Blob)>) {
    let disk = SimDisk::default();
    let log = open(&disk).unwrap();
    let (done, durable) = waiter();
    log.save_vote(vote(1), done).unwrap();
    durable.recv().unwrap().unwrap();
    append(&log, entries(1, 1..=3));
    log.save_committed(Some(id(1, 2))).unwrap();
    log.truncate_after(Some(id(1, 2))).unwrap();
    log.purge(id(1, 1)).unwrap();
    append(&log, vec![entry(2, 3), (id(2, 4), Blob(vec![4; 600]))]);
    let image = disk.image();
    let whole = all(&log);
    drop(log);
    let first = image.into_iter().next().expect("a segment");
    (Image::from([first]), whole)
}

/// A flipped bit in the unused space may look like an incomplete batch, which was never acknowledged.
#[test]
fn every_flipped_bit() {
    let (image, whole) = small_log();
    let (name, content) = image.iter().next().unwrap();
    let used = content.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    assert_eq!((used % 512, recovered(&image).as_ref()), (0, Some(&whole)));
    for bit in 0..content.len() * 8 {
        let mut changed = image.clone();
        changed.get_mut(name).unwrap()[bit / 8] ^= 1 << (bit % 8);
        let found = recovered(&changed);
        if bit / 8 < used || bit / 8 % 512 == 511 {
            assert_eq!(found, None, "bit {bit}");
        } else {
            assert_eq!(found.as_ref(), Some(&whole), "bit {bit}");
        }
    }
}

/// The checksums of such a record match, so it is as it was written.
#[test]
fn records_of_another_version_are_no_damage() {
    let mut state = Vec::new();
    record::put(&mut state, &record::Record::State(record::LogState::default()));
    // The kind, and the version at the beginning of the body.
    for at in [0, record::HEADER_BYTES] {
        let mut changed = state.clone();
        changed[at] = 99;
        let body = crc32c::crc32c(&changed[record::HEADER_BYTES..]);
        changed[5..9].copy_from_slice(&body.to_le_bytes());
        let header = crc32c::crc32c(&changed[..9]);
        changed[9..13].copy_from_slice(&header.to_le_bytes());
        let mut framed = Vec::new();
        sector::frame(&mut framed, 1, 0, 1, &changed);
        let image = Image::from([(segment::name(1), framed)]);
        let refused = open(&SimDisk::with(&image)).unwrap_err();
        assert!(matches!(&refused, StorageError::UnknownFormat { .. }), "{refused:?}");
        assert!(refused.to_string().contains("99"), "{refused}");
    }
}

/// Otherwise the log would report a last entry that it does not have.
#[test]
fn a_truncation_must_name_the_term_of_its_entry() {
    let truncated_after = |keep| {
        let (mut records, mut framed) = (Vec::new(), Vec::new());
        record::put(&mut records, &record::Record::State(record::LogState::default()));
        record::put(&mut records, &record::Record::Entry(id(2, 1), b"kept"));
        record::put(&mut records, &record::Record::Entry(id(2, 2), b"removed"));
        record::put(&mut records, &record::Record::Truncate(Some(keep)));
        sector::frame(&mut framed, 1, 0, 1, &records);
        recovered(&Image::from([(segment::name(1), framed)]))
    };
    assert_eq!(truncated_after(id(2, 1)), Some(vec![(id(2, 1), Blob(b"kept".to_vec()))]));
    assert_eq!(truncated_after(id(1, 1)), None);
    assert_eq!(truncated_after(id(3, 1)), None);
}

/// A lost sector looks like a write that never happened, but later batches show that it did.
#[test]
fn lost_sectors_before_the_last_batch() {
    let disk = SimDisk::default();
    let log = open(&disk).unwrap();
    // One batch per sector.
    (1..=30).for_each(|index| append(&log, vec![entry(1, index)]));
    let (image, whole) = (disk.image(), all(&log));
    drop(log);
    let used: Vec<(String, usize)> = image
        .iter()
        .flat_map(|(name, content)| {
            let sectors =
                content.chunks(512).enumerate().filter(|(_, sector)| sector.iter().any(|byte| *byte != 0));
            sectors.map(|(i, _)| (name.clone(), i)).collect::<Vec<_>>()
        })
        .collect();
    assert_eq!(used.len(), 30);
    let zero = |image: &mut Image, (name, i): &(String, usize), from: usize| {
        image.get_mut(name).unwrap()[i * 512 + from..(i + 1) * 512].fill(0);
    };
    for sector in &used[..29] {
        for from in [0, 1, 100, 511] {
            let mut damaged = image.clone();
            zero(&mut damaged, sector, from);
            assert_eq!(recovered(&damaged), None, "{sector:?} from {from}");
        }
    }
    let mut torn = image.clone();
    zero(&mut torn, &used[29], 0);
    assert_eq!(recovered(&torn).as_deref(), Some(&whole[..29]));
    // Several consecutive ones, up to the last batch.
    for from in 0..28 {
        let mut damaged = image.clone();
        used[from..29].iter().for_each(|sector| zero(&mut damaged, sector, 0));
        assert_eq!(recovered(&damaged), None, "from {from}");
    }
}

#[test]
fn a_segment_numbered_zero_is_refused() {
    let log_in = |number| {
        let (mut state, mut framed) = (Vec::new(), Vec::new());
        record::put(&mut state, &record::Record::State(record::LogState::default()));
        sector::frame(&mut framed, number, 0, 1, &state);
        Image::from([(segment::name(number), framed)])
    };
    assert_eq!(recovered(&log_in(1)), Some(Vec::new()));
    assert_eq!(recovered(&log_in(0)), None);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// Recovery never panics, with arbitrary bytes in files or in valid sectors. tests/fuzz searches longer.
    #[test]
    fn any_bytes(
        raw in proptest::collection::vec(any::<u8>(), 0..2_000),
        payload in proptest::collection::vec(any::<u8>(), 1..1_500),
        change in any::<(usize, u8)>(),
    ) {
        drop(recovered(&Image::from([(segment::name(1), raw)])));
        let mut framed = Vec::new();
        sector::frame(&mut framed, 1, 0, 1, &payload);
        drop(recovered(&Image::from([(segment::name(1), framed.clone())])));
        // Valid records with one changed byte.
        let (image, _) = small_log();
        let content = image.values().next().expect("a segment");
        let mut records: Vec<u8> = content[10..507].to_vec();
        let at = change.0 % records.len();
        records[at] = change.1;
        sector::frame(&mut framed, 1, 0, 1, &records);
        drop(recovered(&Image::from([(segment::name(1), framed)])));
    }
}
