//! Decides which ranges of keys are scanned.
//!
//! A range within one folder needs no scan. Of those with several parts, the ones that can have the largest part come first. So a
//! large folder is found, and measured exactly, among any number of small ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use vaultdb_kv::KeyBounds;

use super::report::UsageRequest;
use crate::engine::summaries::SummedRange;
use crate::state::size::Size;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step<'r> {
    /// It has no keys.
    Skip,
    AddToFolder(&'r [u8], Size),
    Scan,
    /// Its size is unknown, and so is the cost of its scan.
    ScanWithLimit,
    LeaveUnread(Size),
}

/// One step for each range.
pub(super) fn plan<'r>(
    request: &UsageRequest,
    ranges: &'r [SummedRange],
    writes: &BTreeMap<Vec<u8>, u64>,
) -> Vec<Step<'r>> {
    let mut steps: Vec<_> = ranges.iter().map(|range| step_without_scans(request, range)).collect();
    let mut folders = BTreeMap::<&[u8], Size>::new();
    for step in &steps {
        if let Step::AddToFolder(folder, size) = *step {
            *folders.entry(folder).or_default() += size;
        }
    }
    let mut unread = Vec::new();
    for (index, (step, SummedRange { bounds, .. })) in steps.iter().zip(ranges).enumerate() {
        let Step::LeaveUnread(own) = *step else { continue };
        let (first, upper) = (request.part_of(&bounds.lower), bounds.upper.as_deref());
        let reaching_in = [Some(first), upper.map(|upper| request.part_of(upper))];
        let size = reaching_in.into_iter().filter_map(|part| folders.get(part?)).fold(own, |a, b| a + *b);
        let parts = writes.range::<[u8], _>((Included(first), upper.map_or(Unbounded, Excluded)));
        let most_writes = parts.map(|(_, count)| *count).max().unwrap_or(0);
        unread.push((Reverse(request.largest_by.rank(size, most_writes)), index));
    }
    unread.sort_unstable();
    let mut left_bytes = request.scan_bytes_max;
    for (_, index) in unread {
        if let Some(rest) = left_bytes.checked_sub(ranges[index].scan_bytes) {
            (steps[index], left_bytes) = (Step::Scan, rest);
        }
    }
    steps
}

fn step_without_scans<'r>(request: &UsageRequest, range: &'r SummedRange) -> Step<'r> {
    let Some(size) = range.size else { return Step::ScanWithLimit };
    let reaches_end = |folder: &&[u8]| match (KeyBounds::prefix(folder).upper, &range.bounds.upper) {
        (Some(folder_end), Some(range_end)) => *range_end <= folder_end,
        (folder_end, _) => folder_end.is_none(),
    };
    match request.folder_of(&range.bounds.lower).filter(reaches_end) {
        _ if size.keys == 0 => Step::Skip,
        Some(folder) => Step::AddToFolder(folder, size),
        None => Step::LeaveUnread(size),
    }
}
