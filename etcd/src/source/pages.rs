//! Reads a range of keys of the source at one revision.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{try_unfold, StreamExt};
use vaultdb_actors::follow::{SourceError, SourcePage, SourceStream};
use vaultdb_kv::{KeyBounds, Revision};

use super::connection::Connection;
use super::errors::malformed;
use super::key_ranges::{Found, KeyRanges};
use super::messages::{Messages, PART_BYTES};
use super::records::{record, unsigned, ALL_KEYS};
use crate::method::Method;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};

/// The number of keys is chosen for this size, by the size of the last ones.
const ANSWER_BYTES: u64 = 4 * PART_BYTES as u64;
/// etcd builds each answer in memory, and the next values may all be large.
const ANSWER_KEYS_MAX: u64 = 1_024;
/// From one request to the next.
const GROWTH_MAX: u64 = 8;

pub(super) fn read(
    connection: Arc<Connection>,
    revision: Revision,
    bounds: KeyBounds,
) -> SourceStream<SourcePage> {
    let ranges = KeyRanges::within(bounds);
    // The count follows the keys of an answer. With one key, it is in the first part.
    let pages = Pages { connection, revision, ranges, limit: 1, answer: None, remaining: None };
    try_unfold(pages, |mut pages| async move { Ok(pages.next().await?.map(|page| (page, pages))) }).boxed()
}

struct Pages {
    connection: Arc<Connection>,
    revision: Revision,
    ranges: KeyRanges,
    limit: u64,
    answer: Option<Answer>,
    /// Known after the first page.
    remaining: Option<u64>,
}

/// One that is being read.
struct Answer {
    messages: Messages,
    range: KeyBounds,
    first_and_last: Option<(Bytes, Bytes)>,
    keys: u64,
    bytes: u64,
}

impl Pages {
    /// Only the first page can be empty.
    async fn next(&mut self) -> Result<Option<SourcePage>, SourceError> {
        loop {
            let mut answer = match (self.answer.take(), self.ranges.current()) {
                (Some(answer), _) => answer,
                (None, Some(range)) => self.ask(range).await?,
                (None, None) => return Ok(None),
            };
            let mut part = RangeResponse::default();
            let is_complete = answer.messages.read_part(&mut part).await?;
            let records: Vec<_> = part.kvs.into_iter().map(record).collect::<Result<_, _>>()?;
            for (key, versioned) in &records {
                answer.add(key, versioned.value.len())?;
            }
            let count = unsigned(part.count)?;
            if is_complete {
                self.finish(answer, count, part.more).await?;
            } else {
                self.answer = Some(answer);
            }
            if self.remaining.is_none() || !records.is_empty() {
                let remaining = self.remaining.unwrap_or(count);
                self.remaining = Some(remaining.saturating_sub(records.len() as u64));
                return Ok(Some(SourcePage { records, remaining }));
            }
        }
    }

    async fn ask(&mut self, range: KeyBounds) -> Result<Answer, SourceError> {
        let request = RangeRequest {
            key: range.lower.clone().into(),
            range_end: range.upper.clone().map_or(ALL_KEYS, Bytes::from),
            limit: self.limit.cast_signed(),
            revision: self.revision.cast_signed(),
            ..RangeRequest::default()
        };
        let (_, messages) = self.connection.call(Method::Range, &request).await?;
        Ok(Answer { messages, range, first_and_last: None, keys: 0, bytes: 0 })
    }

    async fn finish(&mut self, answer: Answer, count: u64, has_more: bool) -> Result<(), SourceError> {
        let Answer { messages, first_and_last, keys, bytes, .. } = answer;
        messages.end().await?;
        if has_more && keys == 0 {
            return Err(malformed("an empty page that is not the last one"));
        }
        // A wrong count may cost time, but no key.
        let count = if has_more { count.max(keys + 1) } else { keys };
        let found =
            first_and_last.as_ref().map(|(first_key, last_key)| Found { first_key, last_key, keys, count });
        self.ranges.advance(found);
        if let Some(fitting) = (ANSWER_BYTES * keys).checked_div(bytes) {
            self.limit = fitting.clamp(1, ANSWER_KEYS_MAX.min(GROWTH_MAX * self.limit));
        }
        Ok(())
    }
}

impl Answer {
    fn add(&mut self, key: &Bytes, value_bytes: usize) -> Result<(), SourceError> {
        if !self.range.contains(key) || self.first_and_last.as_ref().is_some_and(|(_, last)| key <= last) {
            return Err(malformed("keys that are out of order"));
        }
        self.first_and_last.get_or_insert_with(|| (key.clone(), Bytes::new())).1 = key.clone();
        self.keys += 1;
        self.bytes += (key.len() + value_bytes) as u64;
        Ok(())
    }
}
