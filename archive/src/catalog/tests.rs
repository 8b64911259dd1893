use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use vaultdb_kv::Revision;

use super::*;
use crate::object::tests::{full, segment};
use crate::object::Object;

fn point(revision: Revision, time_ms: u64) -> Point {
    Point { revision, time_ms }
}

#[test]
fn gaps_and_the_edges_of_spans_are_named() {
    let catalog = Catalog::new([
        segment([1, 5], [10, 50]),
        full(5, 55),
        segment([5, 8], [60, 80]),
        segment([10, 12], [110, 120]),
        full(20, 200),
        full(20, 900),
        segment([22, 25], [950, 990]),
    ]);
    let closed = Gap { after: point(8, 80), before: point(20, 200), missing_until: 10, is_open: false };
    let open = Gap { after: point(20, 900), before: point(25, 990), missing_until: 22, is_open: true };
    assert_eq!(catalog.gaps(), [closed, open]);
    let too_old = Unrestorable::TooOld(point(5, 55));
    for (revision, time_ms, reason) in
        [(4, 54, too_old), (9, 81, Unrestorable::InGap(closed)), (21, 901, Unrestorable::InGap(open))]
    {
        assert_eq!((catalog.plan(revision), catalog.locate(time_ms)), (Err(reason), Err(reason)));
    }
    assert_eq!(
        [55, 80, 200, 900].map(|time_ms| catalog.locate(time_ms)),
        [5, 8, 20, 20].map(Located::At).map(Ok)
    );
    let catalog = catalog.without(&segment([22, 25], [950, 990]));
    assert_eq!(catalog.locate(901), Err(Unrestorable::TooNew(point(20, 900))));
    assert_eq!(Catalog::new([segment([1, 5], [10, 50])]).plan(5), Err(Unrestorable::Empty));
}

#[test]
fn the_times_around_a_small_correction_of_the_clock_are_refused() {
    let early = segment([1, 3], [5_000, 10_000]);
    let [before, after] = [segment([3, 5], [40_000, 50_000]), segment([5, 9], [30_000, 90_000])];
    let catalog = Catalog::new([full(1, 0), early, before, after]);
    assert_eq!(catalog.locate(9_999), Ok(Located::Within { segment: early, at_least: 1 }));
    for (time_ms, revisions) in [(29_999, [3, 3]), (35_000, [3, 9]), (40_000, [5, 9]), (50_001, [9, 9])] {
        assert_eq!(catalog.locate(time_ms), Err(Unrestorable::Ambiguous(revisions)), "{time_ms}");
    }
    assert_eq!(catalog.locate(90_000), Ok(Located::At(9)));
    assert_eq!(catalog.plan(9).map(|plan| plan.segments), Ok(vec![early, before, after]));
}

#[test]
fn after_a_large_fall_times_are_refused_until_the_clock_has_made_it_up() {
    const HOUR: u64 = 3_600_000;
    let ahead = [full(1, 0), segment([1, 3], [1_000, 2_000]), segment([3, 4], [8 * HOUR; 2])];
    for (what, corrected, last) in [
        ("a write", segment([4, 9], [4_000, 5_000]), 9),
        ("an idle cluster", full(4, 4_000), 4),
        ("a gap", full(20, 4_000), 20),
    ] {
        let later = segment([last, 30], [9 * HOUR, 10 * HOUR]);
        let catalog = Catalog::new(ahead.into_iter().chain([corrected, later]));
        assert_eq!(catalog.locate(6_000), Err(Unrestorable::Ambiguous([3, last])), "{what}");
        assert_eq!(catalog.locate(1_500), Err(Unrestorable::Ambiguous([3, 3])), "{what}");
        assert_eq!(
            catalog.locate(9 * HOUR),
            Ok(Located::Within { segment: later, at_least: last }),
            "{what}"
        );
    }
}

/// Of a cluster that writes revision `n` at the time `10 n`.
fn objects() -> impl Strategy<Value = Vec<Object>> {
    let object = (1..40u64, 0..8u64).prop_map(|(after, count)| match count {
        0 => full(after, after * 10),
        _ => segment([after, after + count], [(after + 1) * 10, (after + count) * 10]),
    });
    vec(object, 0..25)
}

fn restorable(objects: &[Object]) -> BTreeSet<Revision> {
    let mut found = BTreeSet::new();
    for revision in 1..50 {
        let is_reached = |object: &Object| match object.beginning().0 {
            after if after == object.revision => after == revision,
            after => (after + 1..=object.revision).contains(&revision) && found.contains(&(revision - 1)),
        };
        if objects.iter().any(is_reached) {
            found.insert(revision);
        }
    }
    found
}

proptest! {
    #[test]
    fn exactly_the_reachable_revisions_have_a_span_a_plan_and_a_time(objects in objects()) {
        let (catalog, expected) = (Catalog::new(objects.clone()), restorable(&objects));
        let in_spans = catalog.spans().into_iter().flat_map(|span| span.first.revision..=span.last.revision);
        prop_assert_eq!(Vec::from_iter(in_spans), Vec::from_iter(expected.iter().copied()));
        for revision in 1..50 {
            let (plan, located) = (catalog.plan(revision), catalog.locate(revision * 10));
            prop_assert_eq!([plan.is_ok(), located.is_ok()], [expected.contains(&revision); 2]);
            let (Ok(Plan { full, segments, .. }), Ok(located)) = (plan, located) else { continue };
            let needed = [&[full][..], &segments].concat();
            prop_assert!(restorable(&needed).contains(&revision));
            prop_assert!(!restorable(&needed[..needed.len() - 1]).contains(&revision));
            match located {
                Located::At(found) => prop_assert_eq!(found, revision),
                Located::Within { segment, at_least } => {
                    prop_assert!(segment.beginning().0 <= at_least && (at_least..segment.revision).contains(&revision));
                }
            }
        }
    }
}
