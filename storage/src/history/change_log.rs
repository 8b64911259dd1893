//! Lists revisions with their authors and the keys that they have changed, newest first.
//!
//! Events can only be scanned forwards, so a page is read in short runs of revisions, each of which is then reversed.

use std::ops::Range;

use vaultdb_kv::limits::LOG_KEYS_MAX;
use vaultdb_kv::{Attribution, AuthorName, Key, KeyBounds, Revision};

use super::reader::Reader;
use crate::error::ReadFailure;
use crate::state::record::Position;

const RUN_REVISIONS: u64 = 64;
/// A page ends with the run in which it has passed this many bytes of events, wanted or not.
const PASSED_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Clone)]
pub struct ChangeFilter {
    /// The ranges are in ascending order, and do not overlap.
    pub keys: Vec<KeyBounds>,
    /// See [`AuthorName::matches`].
    pub by: Option<String>,
}

impl ChangeFilter {
    fn takes(&self, key: &[u8], author: Option<&AuthorName>) -> bool {
        let begun = self.keys.partition_point(|bounds| *bounds.lower <= *key);
        self.keys[..begun].last().is_some_and(|bounds| bounds.contains(key))
            && self.by.as_deref().is_none_or(|by| author.is_some_and(|author| author.matches(by)))
    }
}

/// What one revision has done to the wanted keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionSummary {
    pub revision: Revision,
    pub attribution: Attribution,
    /// The first of the keys, each with whether it was deleted.
    pub keys: Vec<(Key, bool)>,
    pub count: u64,
}

/// See [`History::change_log`](crate::History::change_log).
pub(crate) fn read(
    reader: &Reader,
    filter: &ChangeFilter,
    mut unread: Range<Revision>,
    items_max: usize,
) -> Result<(Vec<RevisionSummary>, Range<Revision>), ReadFailure> {
    reader.check_may_wait()?;
    let (mut page, mut passed_bytes) = (Vec::new(), 0);
    while !unread.is_empty() && page.len() < items_max && passed_bytes < PASSED_BYTES_MAX {
        let run = unread.start.max(unread.end.saturating_sub(RUN_REVISIONS))..unread.end;
        unread.end = run.start;
        page.extend(read_run(reader, filter, run, &mut passed_bytes)?.into_iter().rev());
    }
    if let Some(surplus) = page.get(items_max) {
        unread.end = surplus.revision + 1;
        page.truncate(items_max);
    }
    Ok((page, unread))
}

fn read_run(
    reader: &Reader,
    filter: &ChangeFilter,
    run: Range<Revision>,
    passed_bytes: &mut usize,
) -> Result<Vec<RevisionSummary>, ReadFailure> {
    let (mut found, mut attribution) = (Vec::<RevisionSummary>::new(), Attribution::default());
    reader.engine()?.scan_events(Position::first_of(run.start), true, &mut |event| {
        reader.advance()?;
        *passed_bytes += event.inline_bytes();
        let Position { revision, index } = event.position();
        if index == 0 {
            attribution = event.attribution();
        }
        if revision < run.end && filter.takes(event.key.as_bytes(), attribution.author.as_ref()) {
            let mut summary = found.pop_if(|last| last.revision == revision).unwrap_or_else(|| {
                RevisionSummary { revision, attribution: attribution.clone(), keys: Vec::new(), count: 0 }
            });
            summary.count += 1;
            if summary.keys.len() < LOG_KEYS_MAX {
                summary.keys.push((event.key.clone(), !event.record.header.exists()));
            }
            found.push(summary);
        }
        Ok(revision < run.end)
    })?;
    reader.check_intact(run.start).map(|()| found)
}
