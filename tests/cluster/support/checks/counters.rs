//! Lets the linearizability checker judge increments by 1. One that returns N has the effect of a swap from N - 1 to N.

use std::collections::HashSet;

use super::operations::{Action, Answer, Operation};
use super::violation::violation;

pub fn increment_to(sum: u64) -> Action {
    match sum {
        1 => Action::Create { value: sum.to_string() },
        _ => Action::Swap { from: sum.wrapping_sub(1).to_string(), value: sum.to_string() },
    }
}

/// Gives the increments with an unknown outcome the sums that nobody was told, the lowest to the earliest. They have no end, so
/// this explains a history if any assignment does.
pub fn assign_unknown_sums(history: &mut [Operation]) {
    let done = history.iter().filter(|operation| operation.answer == Answer::Done);
    let told: HashSet<u64> = done.filter_map(|operation| operation.action.value()?.parse().ok()).collect();
    history.sort_by_key(|operation| operation.began_ns);
    let unknown = history.iter_mut().filter(|operation| operation.counts() && !operation.is_settled());
    for (operation, sum) in unknown.zip((1..).filter(|sum| !told.contains(sum))) {
        operation.action = increment_to(sum);
    }
}

#[test]
fn a_lost_or_repeated_increment_is_found() {
    const UNKNOWN: u64 = 0;
    let is_valid = |sums: &[u64]| {
        let operation = |(began_ns, sum): (u64, &u64)| {
            let answer = if *sum == UNKNOWN { Answer::Unknown(String::new()) } else { Answer::Done };
            Operation { client: 0, node: 0, action: increment_to(*sum), answer, began_ns, ended_ns: began_ns }
        };
        let mut history: Vec<_> = (0..).zip(sums).map(operation).collect();
        assign_unknown_sums(&mut history);
        violation("counter", &history).is_none()
    };
    assert!(is_valid(&[1, UNKNOWN, 2, UNKNOWN, 5]) && is_valid(&[UNKNOWN, 1]));
    for wrong in [&[1, 2, 2][..], &[1, 3], &[2, 1], &[1, UNKNOWN, 4], &[1, 3, UNKNOWN]] {
        assert!(!is_valid(wrong), "{wrong:?}");
    }
}
