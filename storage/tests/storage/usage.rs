//! The usage of a prefix equals that of a full scan, or says where it does not, and its cost is limited.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use vaultdb_kv::{Command, Key};
use vaultdb_storage::{
    Cleanup, Measure, ScanProgress, Size, StateMachine, StoreOptions, Thresholds, UsagePart, UsageReport,
    UsageRequest,
};

use crate::common::history::{apply, clean, delete_all, NEWEST};
use crate::common::history_model::Dice;
use crate::common::store::{open, tiny};

const NOW_MS: u64 = 1_000_000;

fn request() -> UsageRequest {
    UsageRequest {
        prefix: Vec::new(),
        separator: "/".into(),
        largest_by: Measure::Bytes,
        parts_max: 1_000,
        window_ms: 60_000,
        scan_bytes_max: u64::MAX,
    }
}

fn at(unix_ms: u64, command: Command) -> Command {
    Command::Timed { unix_ms, command: Arc::new(command) }
}

fn set(names: impl IntoIterator<Item = String>, value_bytes: usize) -> Command {
    let pair = |name| (Key::new(name).unwrap(), vec![0; value_bytes].into());
    Command::Set { pairs: names.into_iter().map(pair).collect() }
}

/// Also returns the records and events that it has passed.
fn usage(store: &StateMachine, request: &UsageRequest) -> (UsageReport, u64) {
    let progress = Arc::new(ScanProgress::default());
    let report = store.history().unwrap().reporting(progress.clone()).usage(request, NOW_MS).unwrap();
    (report, progress.steps())
}

/// For each key that was ever written: the size of its value, if it exists, and the number of its writes.
type Model = BTreeMap<Vec<u8>, (Option<usize>, u64)>;

fn full_scan(
    model: &Model,
    UsageRequest { prefix, separator, largest_by, .. }: &UsageRequest,
) -> Vec<UsagePart> {
    let mut parts = BTreeMap::<_, (Size, u64)>::new();
    for (key, (value_bytes, writes)) in model.iter().filter(|(key, _)| key.starts_with(prefix)) {
        let is_folder = |end: &usize| !separator.is_empty() && key[..*end].ends_with(separator);
        let end = (prefix.len() + separator.len()..=key.len()).find(is_folder);
        let part = parts.entry((key[..end.unwrap_or(key.len())].to_vec(), end.is_some())).or_default();
        part.0 +=
            value_bytes.map_or(Size::default(), |bytes| Size { keys: 1, bytes: (key.len() + bytes) as u64 });
        part.1 += writes;
    }
    let part =
        |((name, is_folder), (size, writes))| UsagePart { name, is_folder, size, writes, is_exact: true };
    let mut parts: Vec<_> = parts.into_iter().map(part).collect();
    parts.sort_by_key(|&UsagePart { size: Size { keys, bytes }, writes, .. }| match largest_by {
        Measure::Bytes => Reverse([bytes, keys, writes]),
        Measure::Keys => Reverse([keys, bytes, writes]),
        Measure::Writes => Reverse([writes, bytes, keys]),
    });
    parts
}

fn name(dice: &mut Dice, pieces: u64) -> Vec<u8> {
    let piece = |_| [&b"a"[..], b"a/", b"/", b"b", b"\xff", b"0"][dice.below(6) as usize];
    (0..pieces).flat_map(piece).copied().collect()
}

/// Returns how many parts were not exact.
fn check(store: &StateMachine, model: &Model, dice: &mut Dice) -> usize {
    let prefix_pieces = dice.below(4) / 2;
    let exact = UsageRequest {
        prefix: name(dice, prefix_pieces),
        separator: [&b"/"[..], b"/", b"//", b"\xff", b""][dice.below(5) as usize].to_vec(),
        largest_by: [Measure::Bytes, Measure::Keys, Measure::Writes][dice.below(3) as usize],
        parts_max: [1, 4, 1_000][dice.below(3) as usize],
        ..request()
    };
    let all = full_scan(model, &exact);
    let expected = UsageReport {
        revision: store.revision(),
        parts: all.iter().take(exact.parts_max).cloned().collect(),
        size: all.iter().fold(Size::default(), |total, part| total + part.size),
        is_exact: true,
        writes: all.iter().map(|part| part.writes).sum(),
        unread: Size::default(),
        window_ms: exact.window_ms,
    };
    assert_eq!(usage(store, &exact).0, expected, "{exact:?}");

    let limited = UsageRequest { scan_bytes_max: dice.below(6_000), ..exact };
    let (found, _) = usage(store, &limited);
    let is_honest = |size: Size, is_exact: bool, real: Size| {
        size == real || (!is_exact && size.keys < real.keys && size.bytes < real.bytes)
    };
    assert!(is_honest(found.size, found.is_exact, expected.size), "{limited:?}: {found:?}");
    assert!(!found.is_exact || found.unread.keys > 0 || found == expected, "{limited:?}: {found:?}");
    for part in &found.parts {
        let real = all.iter().find(|real| real.name == part.name).unwrap();
        assert!(is_honest(part.size, part.is_exact, real.size), "{limited:?}: {part:?} is {real:?}");
        assert_eq!((part.is_folder, part.writes), (real.is_folder, real.writes));
    }
    found.parts.iter().filter(|part| !part.is_exact).count()
}

#[test]
fn usage_equals_a_full_scan_or_says_that_it_may_be_more() {
    for seed in 0..6 {
        let dir = tempfile::tempdir().unwrap();
        let store = if seed < 4 { open(dir.path()) } else { StateMachine::in_memory(tiny()) };
        let (mut model, mut dice, mut inexact) = (Model::new(), Dice(seed), 0);
        apply(&store, &[NEWEST]);
        for step in 0..500 {
            let pieces = 1 + dice.below(4);
            let key = Key::new(name(&mut dice, pieces)).unwrap();
            let (value_bytes, writes) = model.entry(key.as_bytes().to_vec()).or_default();
            let is_delete = value_bytes.is_some() && dice.below(2) == 0;
            (*value_bytes, *writes) = ((!is_delete).then(|| dice.below(4) as usize * 150), *writes + 1);
            let command = match *value_bytes {
                None => Command::Delete { key },
                Some(bytes) => Command::Set { pairs: vec![(key, vec![0; bytes].into())] },
            };
            apply(&store, &[at(NOW_MS, command)]);
            if step % 5 == 0 {
                inexact += check(&store, &model, &mut dice);
            }
        }
        assert!(inexact > 0, "the limit had no effect");
    }
}

#[test]
fn the_largest_parts_are_found_among_many_small_ones_without_reading_those() {
    let dir = tempfile::tempdir().unwrap();
    let thresholds = Thresholds { range_bytes_max: 16 << 10, ..Thresholds::default() };
    let store =
        StateMachine::open(dir.path(), StoreOptions { thresholds, ..StoreOptions::default() }).unwrap();
    apply(&store, &[NEWEST]);
    for first in (0..10_000).step_by(500) {
        let small = set((first..first + 500).map(|number| format!("{number:05}/k")), 10);
        let large = set((first..first + 500).map(|number| format!("07777x/{number:05}")), 10);
        apply(&store, &[at(1, small), at(1, large)]);
        store.flush().unwrap();
    }
    let busy = at(NOW_MS, set(["09000/k".into()], 10));
    apply(&store, &[at(1, set(["05000-heavy".into()], 500_000)), busy.clone(), busy]);
    let largest = |largest_by, separator: &str, parts_max| {
        let separator = separator.into();
        let request =
            UsageRequest { largest_by, separator, parts_max, scan_bytes_max: 64 << 10, ..request() };
        let (report, steps) = usage(&store, &request);
        assert!(steps < 1_000 && report.unread.keys > 9_000, "{steps} steps: {report:?}");
        assert!(
            report.is_exact && report.size.keys == 20_001 && report.parts.iter().all(|part| part.is_exact)
        );
        let shown =
            |part: &UsagePart| format!("{} {} {}", part.name.escape_ascii(), part.size.keys, part.writes);
        report.parts.iter().map(shown).collect::<Vec<_>>()
    };
    assert_eq!(largest(Measure::Bytes, "/", 2), ["05000-heavy 1 0", "07777x/ 10000 0"]);
    assert_eq!(largest(Measure::Keys, "/", 1), ["07777x/ 10000 0"]);
    assert_eq!(largest(Measure::Writes, "/", 1), ["09000/ 1 2"]);
    assert_eq!(largest(Measure::Bytes, ":", 1), ["05000-heavy 1 0"]);
}

#[test]
fn the_window_is_the_time_for_which_all_writes_are_counted() {
    let store = StateMachine::in_memory(StoreOptions::default());
    let write = |age_s: u64, command| drop(apply(&store, &[at(NOW_MS - age_s * 1_000, command)]));
    let names = |count| (0..count).map(|number: u32| format!("{number:01000}"));
    let counted = || {
        let (report, _) = usage(&store, &request());
        (report.writes, report.window_ms / 1_000)
    };
    apply(&store, &[NEWEST]);
    assert_eq!(counted(), (0, 60));
    [61, 60, 50, 40].into_iter().for_each(|age_s| write(age_s, set(names(1), 1)));
    assert_eq!(counted(), (3, 60));
    write(40, Command::Compact { revision: store.revision() - 1 });
    clean(&store, Cleanup::Always);
    assert_eq!(counted(), (2, 50));

    // Each is larger than a slice.
    (0..3).for_each(|_| write(40, set(names(3), 1 << 20)));
    assert_eq!(counted(), (11, 50));
    // Of 30 MB, the latest 16 MiB.
    (11..=40).rev().for_each(|age_s| write(age_s, set(names(1_000), 0)));
    let (writes, window_s) = counted();
    assert!(
        (15..20).contains(&(writes / 1_000)) && window_s == 11 + writes / 1_000,
        "{writes} in {window_s} s"
    );

    write(9, set(names(3_000), 0));
    write(8, delete_all());
    write(7, set(names(1), 1));
    assert_eq!(counted(), (1, 8));
}
