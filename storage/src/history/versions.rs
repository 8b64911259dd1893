//! Follows the changes of one key back, across its deletions.
//!
//! Invariant: the result depends only on the readable revisions, not on what this node's cleanup has left of the others.

use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{Attribution, Key, KeyEvent, Revision};

use super::reader::Reader;
use crate::error::ReadFailure;

/// See [`History::versions`](crate::History::versions).
pub(crate) fn read(
    reader: &Reader,
    key: &Key,
    until: Revision,
    items_max: usize,
) -> Result<(Vec<KeyEvent>, bool), ReadFailure> {
    reader.check_may_wait()?;
    let oldest = reader.span.oldest;
    let mut lookup = reader.lookup()?;
    let mut next = match reader.engine()?.record(key.as_bytes(), true)? {
        Some(latest) if latest.header.position.revision > until => {
            lookup.record_at(latest.header.position, until)?
        }
        latest => latest,
    };
    let mut versions = Vec::new();
    let mut bytes = 0;
    while let Some(record) = next.take() {
        reader.advance()?;
        let position = record.header.position;
        let revision = position.revision;
        if revision < oldest && !record.header.exists() {
            break;
        }
        bytes += record.value.len();
        if !versions.is_empty() && (versions.len() >= items_max || bytes > LIST_BYTES_MAX) {
            return reader.check_intact(revision.max(oldest)).map(|()| (versions, true));
        }
        if revision > oldest {
            let event = lookup.event(position)?;
            next = lookup.previous(&event)?;
        }
        let Attribution { time_ms, author, note } = reader.attribution(key.as_bytes(), position)?;
        let (key, after) = (key.clone(), reader.load(record)?);
        versions.push(KeyEvent {
            key,
            revision,
            time_ms,
            before: None,
            after,
            new_lease: None,
            author,
            note,
        });
    }
    reader.check_intact(oldest).map(|()| (versions, false))
}
