//! Stores the summaries of key ranges, and collects their statistics: it scans a range to learn its size and to split it.

use bytes::Bytes;
use parking_lot::RwLock;
use rocksdb::{WriteBatch, DB};
use vaultdb_kv::{KeyBounds, Revision};

use super::{metadata, scan};
use crate::engine::key_layout;
use crate::engine::summaries::{Summaries, Summary};
use crate::error::{ReadFailure, StorageError};
use crate::state::size::Size;
use crate::types::LogId;

/// `None` if a release that keeps no summaries has written since they were stored.
pub(super) fn load(db: &DB) -> Result<Option<Vec<(Bytes, Summary)>>, StorageError> {
    let Some(stored) = db.get_pinned(key_layout::SUMMARIZED)? else { return Ok(Some(Vec::new())) };
    let summarized: LogId = key_layout::decode("the log id of the summaries", &stored)?;
    if Some(summarized) != metadata::load_applied(db)?.log_id {
        return Ok(None);
    }
    let mut ranges = Vec::new();
    metadata::for_each_under(db, key_layout::SUMMARY, |start, stored| {
        ranges.push((Bytes::copy_from_slice(start), key_layout::decode("a summary", stored)?));
        Ok(())
    })?;
    Ok(Some(ranges))
}

pub(super) fn discard(batch: &mut WriteBatch) {
    batch.delete_range(key_layout::SUMMARY, key_layout::CLUSTER_VERSION);
    batch.delete(key_layout::SUMMARIZED);
}

/// Adds the summaries that have changed. They are those of the state at `log_id`.
pub(super) fn put(batch: &mut WriteBatch, unsaved: &[(Bytes, Option<Summary>)], log_id: LogId) {
    for (start, summary) in unsaved {
        let key = [key_layout::SUMMARY, &start[..]].concat();
        match summary {
            Some(summary) => batch.put(key, key_layout::encode(summary)),
            None => batch.delete(key),
        }
    }
    batch.put(key_layout::SUMMARIZED, key_layout::encode(&log_id));
}

/// Collects the statistics of the ranges that are due, until about `bytes_max` are scanned. The database is at `revision`, and nothing is
/// written meanwhile.
pub(super) fn collect(
    db: &DB,
    summaries: &RwLock<Summaries>,
    revision: Revision,
    mut bytes_max: u64,
) -> Result<(), ReadFailure> {
    while bytes_max > 0 {
        let known = summaries.read();
        let Some((bounds, old)) = known.next_due() else { break };
        let last_delete = if old.size.is_some() { old.last_delete } else { revision };
        let pieces = cut(db, &known, &bounds, Summary { last_delete, ..old }, &mut bytes_max)?;
        drop(known);
        let mut summaries = summaries.write();
        pieces.into_iter().for_each(|(start, summary)| summaries.set(start, summary));
    }
    Ok(())
}

/// Cuts half-full pieces off a range. The last one is the rest, which was not scanned if `bytes_left` ran out.
fn cut(
    db: &DB,
    summaries: &Summaries,
    bounds: &KeyBounds,
    mut rest: Summary,
    bytes_left: &mut u64,
) -> Result<Vec<(Bytes, Summary)>, ReadFailure> {
    let (mut pieces, mut start, mut last_key) = (Vec::new(), Bytes::from(bounds.lower.clone()), Vec::new());
    let (mut size, mut scan_bytes, last_delete) = (Size::default(), 0, rest.last_delete);
    let is_complete = scan::records(db, scan::long(true), bounds, false, &mut |key, header, value| {
        if scan_bytes >= summaries.range_bytes_max / 2 {
            let first = std::mem::replace(&mut start, separator(&last_key, key));
            pieces.push((first, Summary { size: Some(size), scan_bytes, last_delete }));
            rest.size = rest.size.and_then(|rest| rest.without(size));
            rest.scan_bytes = rest.scan_bytes.saturating_sub(scan_bytes);
            (size, scan_bytes) = (Size::default(), 0);
            if *bytes_left == 0 {
                return Ok(false);
            }
        }
        let cost_bytes = summaries.cost_bytes(key, value.inline_len());
        size += Size::of(key, header.exists().then(|| value.len()));
        scan_bytes += cost_bytes;
        *bytes_left = bytes_left.saturating_sub(cost_bytes);
        key.clone_into(&mut last_key);
        Ok(true)
    })?;
    if is_complete {
        rest.check(size)?;
    }
    pieces.push((
        start,
        if is_complete { Summary { size: Some(size), scan_bytes, last_delete } } else { rest },
    ));
    Ok(pieces)
}

/// The shortest prefix of `next` that is above `last`.
fn separator(last: &[u8], next: &[u8]) -> Bytes {
    let common = last.iter().zip(next).take_while(|(a, b)| a == b).count();
    Bytes::copy_from_slice(&next[..=common])
}
