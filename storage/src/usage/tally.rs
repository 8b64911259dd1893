//! Adds up the parts in the order of their keys, and keeps only the largest ones.

use std::cmp::Reverse;
use std::collections::btree_map::IntoIter;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::mem::take;

use vaultdb_kv::KeyBounds;

use super::outline::Outline;
use super::plan::{plan, Step};
use super::report::{UsagePart, UsageReport, UsageRequest};
use super::writes::RecentWrites;
use crate::error::ReadFailure;
use crate::history::reader::Reader;
use crate::state::size::Size;

pub(crate) fn measure(
    reader: &Reader,
    request: &UsageRequest,
    writes: RecentWrites,
) -> Result<UsageReport, ReadFailure> {
    let outline = Outline::new(&reader.engine, &request.bounds())?;
    let steps = plan(request, &outline.ranges, &writes.of_parts);
    let mut report = UsageReport {
        revision: outline.revision,
        is_exact: true,
        writes: writes.of_parts.values().sum(),
        window_ms: writes.window_ms,
        ..UsageReport::default()
    };
    let (mut tally, mut unread, mut left_bytes) =
        (Tally::new(request, writes), Vec::new(), request.scan_bytes_max);
    for (range, step) in outline.ranges.iter().zip(steps) {
        match step {
            Step::Skip => {}
            Step::AddToFolder(folder, size) => tally.add(folder, size),
            Step::LeaveUnread(size) => {
                report.unread += size;
                unread.push(range.bounds.clone());
            }
            Step::Scan | Step::ScanWithLimit => {
                outline.scan(&range.bounds, |key, size, cost_bytes| {
                    reader.advance()?;
                    if step == Step::ScanWithLimit {
                        if left_bytes == 0 {
                            report.is_exact = false;
                            unread.push(KeyBounds { lower: key.to_vec(), upper: range.bounds.upper.clone() });
                            return Ok(false);
                        }
                        left_bytes = left_bytes.saturating_sub(cost_bytes);
                    }
                    tally.add(key, size);
                    Ok(true)
                })?;
            }
        }
    }
    Ok(UsageReport { size: tally.total + report.unread, parts: tally.finish(&unread), ..report })
}

struct Tally<'r> {
    request: &'r UsageRequest,
    /// Of the parts that have not been closed.
    writes: Peekable<IntoIter<Vec<u8>, u64>>,
    /// The open part. There is none while it has no keys.
    name: Vec<u8>,
    is_folder: bool,
    size: Size,
    total: Size,
    /// With size and writes, the smallest first. Of equal ones, the first name wins.
    largest: BTreeMap<Rank, (Size, u64)>,
}

type Rank = ([u64; 3], Reverse<Vec<u8>>);

impl<'r> Tally<'r> {
    fn new(request: &'r UsageRequest, writes: RecentWrites) -> Self {
        let (name, is_folder, size, total, largest) = Default::default();
        Self {
            request,
            writes: writes.of_parts.into_iter().peekable(),
            name,
            is_folder,
            size,
            total,
            largest,
        }
    }

    /// Adds to the part of `key`.
    fn add(&mut self, key: &[u8], size: Size) {
        if size.keys == 0 {
            return;
        }
        if !(self.is_folder && key.starts_with(&self.name)) {
            self.close();
            let folder = self.request.folder_of(key);
            self.is_folder = folder.is_some();
            folder.unwrap_or(key).clone_into(&mut self.name);
        }
        self.size += size;
        self.total += size;
    }

    fn close(&mut self) {
        if self.size.keys == 0 {
            return;
        }
        let (name, size) = (take(&mut self.name), take(&mut self.size));
        while let Some((keyless, writes)) = self.writes.next_if(|(written, _)| *written < name) {
            self.offer(&keyless, Size::default(), writes);
        }
        let writes = self.writes.next_if(|(written, _)| *written == name).map_or(0, |(_, writes)| writes);
        self.offer(&name, size, writes);
        self.name = name;
    }

    /// Parts come in the order of their names.
    fn offer(&mut self, name: &[u8], size: Size, writes: u64) {
        let rank = self.request.largest_by.rank(size, writes);
        if self.largest.len() >= self.request.parts_max {
            let Some(smallest) = self.largest.first_entry().filter(|smallest| smallest.key().0 < rank) else {
                return;
            };
            smallest.remove();
        }
        self.largest.insert((rank, Reverse(name.to_vec())), (size, writes));
    }

    /// `unread` is in order.
    fn finish(mut self, unread: &[KeyBounds]) -> Vec<UsagePart> {
        self.close();
        while let Some((keyless, writes)) = self.writes.next() {
            self.offer(&keyless, Size::default(), writes);
        }
        let part = |((_, Reverse(name)), (size, writes)): (Rank, (Size, u64))| {
            let is_folder = self.request.folder_of(&name).is_some();
            let next = unread.partition_point(|gap| gap.upper.as_ref().is_some_and(|upper| *upper <= name));
            let overlaps = |gap: &KeyBounds| gap.lower <= name || (is_folder && gap.lower.starts_with(&name));
            let is_exact = !unread.get(next).is_some_and(overlaps);
            UsagePart { name, is_folder, size, writes, is_exact }
        };
        self.largest.into_iter().rev().map(part).collect()
    }
}
