//! Counts the recent writes of each part.
//!
//! Events can only be read forward, but the latest ones matter most. So they are read in slices, from the last slice back.
//! Invariant: a revision is counted completely or not at all, and so are all later ones.

use std::collections::BTreeMap;
use std::ops::Range;

use vaultdb_kv::Revision;

use super::report::UsageRequest;
use crate::error::ReadFailure;
use crate::history::events::{bisect, first_from};
use crate::history::reader::Reader;
use crate::state::record::Position;
use crate::state::timeline::Origin;

/// Of the history, which includes values that are stored apart and not read here.
const SLICE_BYTES: u64 = 2 << 20;
const SLICES_MAX: usize = 128;
/// A revision that is larger than a slice is only read if it has no more events than this.
const LARGE_REVISION_EVENTS_MAX: u32 = 2_000;
/// No slice begins after this much was read: about 100,000 events. Also limits the memory of the counts.
const READ_BYTES_MAX: usize = 16 << 20;
const COUNT_BYTES: usize = 64;

#[derive(Default)]
pub(crate) struct RecentWrites {
    pub(super) of_parts: BTreeMap<Vec<u8>, u64>,
    pub(super) window_ms: u64,
    read_bytes: usize,
}

impl RecentWrites {
    /// `written_bytes` is the size of all of the reader's events. Their times can be compared from `origin` on.
    pub(crate) fn count(
        reader: &Reader,
        request: &UsageRequest,
        (written_bytes, origin): (u64, Option<Origin>),
        now_ms: u64,
    ) -> Result<Self, ReadFailure> {
        let origin = origin.filter(|origin| origin.revision >= reader.span.oldest);
        let oldest = origin.map_or(reader.span.oldest, |origin| origin.revision + 1);
        let since_ms = now_ms.saturating_sub(request.window_ms);
        let first = bisect(reader, oldest, |event| event.time_ms >= since_ms)?;
        let (mut writes, mut end) = (Self::default(), reader.span.current + 1);
        for _ in 0..SLICES_MAX {
            if end <= first || writes.read_bytes >= READ_BYTES_MAX {
                break;
            }
            let Some(start) = slice_start(reader, first..end, written_bytes)? else { break };
            writes.add(reader, request, start..end)?;
            end = start;
        }
        let complete_from_ms = match origin {
            Some(origin) if end <= oldest => origin.time_ms,
            None if end == 0 => 0,
            _ => first_from(reader, (end - 1).max(oldest))?.map_or(now_ms, |event| event.time_ms),
        };
        reader.check_intact(reader.span.oldest)?;
        Ok(Self { window_ms: now_ms.saturating_sub(complete_from_ms).min(request.window_ms), ..writes })
    }

    fn add(
        &mut self,
        reader: &Reader,
        request: &UsageRequest,
        revisions: Range<Revision>,
    ) -> Result<(), ReadFailure> {
        reader.engine()?.scan_events(Position::first_of(revisions.start), true, &mut |event| {
            reader.advance()?;
            let (key, is_within) = (event.key.as_bytes(), event.position().revision < revisions.end);
            self.read_bytes += COUNT_BYTES + event.inline_bytes();
            if is_within && key.starts_with(&request.prefix) {
                *self.of_parts.entry(request.part_of(key).to_vec()).or_default() += 1;
            }
            Ok(is_within)
        })
    }
}

/// Where the last slice of these revisions begins. `None` if the last revision is too large.
fn slice_start(
    reader: &Reader,
    Range { start, end }: Range<Revision>,
    written_bytes: u64,
) -> Result<Option<Revision>, ReadFailure> {
    let end_bytes = first_from(reader, end)?.map_or(written_bytes, |event| event.offset_bytes);
    let start = bisect(reader, start, |event| event.offset_bytes + SLICE_BYTES >= end_bytes)?;
    if start < end {
        return Ok(Some(start));
    }
    let excess = Position { revision: end - 1, index: LARGE_REVISION_EVENTS_MAX };
    Ok(reader.engine()?.event(excess, true)?.is_none().then_some(end - 1))
}
