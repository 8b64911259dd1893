//! Reads a range of any size in the order of its keys, at one revision, in encoded pages (ADR 29).
//!
//! Invariants: each page counts towards the node's memory for answers, and no reader waits for that memory while it holds some.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::OwnedSemaphorePermit;
use vaultdb_kv::transaction::{Detail, Get, SortBy};
use vaultdb_kv::{EncodeItem, Freshness, KeyBounds, KeySet, ListItem, ReadError, Revision};
use vaultdb_storage::{History, HistoryPin, ReadFailure, StoredKey, ValueBatch};

use super::transactions::read_history;
use crate::fairness::{FairSemaphore, Flow};
use crate::handle::WorkerHandle;
use crate::replica::Replica;
use crate::store::blocking::{as_bulk_work, reserve, scan_history, yield_to_writes};
use crate::store::deadline::Deadline;

const PAGE_BYTES_MAX: usize = 1 << 20;
/// The memory for answers holds at least this many pages.
const PAGES_MIN: usize = 64;
/// The first page is larger if memory is free, so that most answers need no measuring: 500 objects of Kubernetes have about 4 MB.
const FIRST_PAGE_BYTES_MAX: usize = 8 << 20;
const FIRST_PAGES_MIN: usize = 16;
/// Keys that one step passes, wanted or not. Between steps, other reads and writes get their turn.
const STEP_KEYS_MAX: usize = 16_384;
/// For the steps after the first. To give up then wastes all earlier ones.
const STEP_PATIENCE_MIN: Duration = Duration::from_secs(60);
/// A read yields to writes only while its revision is younger than this. A list has many requests, and must end before a compaction.
const YIELDING_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub struct ItemFormat {
    /// At least what `encode` appends for an item whose value has this size. The item itself comes without its value.
    pub bytes: fn(&ListItem<'_>, usize) -> usize,
    pub encode: EncodeItem,
}

/// Has at least one item. Counts towards the memory for answers until it is dropped.
pub struct RangePage {
    pub body: Vec<u8>,
    _reservation: OwnedSemaphorePermit,
}

/// The pages that have not been read.
pub struct RangeRest {
    /// By [`ItemFormat::bytes`].
    pub bytes: u64,
    /// Whether the limit leaves out any key.
    pub more: bool,
}

/// A compaction does not end it, unless it is read very slowly. After an error or a dropped future, drop it.
pub struct RangePages {
    /// Of the store when the read began.
    pub current: Revision,
    /// The number of keys in the range, whatever the limit and the filters.
    pub count: u64,
    cursor: Cursor,
    source: Source,
    memory: Arc<FairSemaphore>,
    memory_bytes: usize,
    /// The size of the next item, if the last page had no room for it.
    next_item_bytes: usize,
    is_first: bool,
    _pin: HistoryPin,
}

struct Source {
    replica: Arc<dyn Replica>,
    reads: Arc<FairSemaphore>,
    deadline: Deadline,
    yields_until: Instant,
}

impl RangePages {
    /// Whether `get` returns items of a range in the order of their keys.
    pub fn can_read(get: &Get) -> bool {
        matches!(get.keys, KeySet::Range(_)) && get.sort_by == SortBy::Key && get.detail != Detail::CountOnly
    }

    /// The caller checks that its client may read the keys.
    ///
    /// # Panics
    /// Unless [`RangePages::can_read`].
    pub async fn begin(
        worker: &WorkerHandle,
        get: Get,
        format: ItemFormat,
        freshness: Freshness,
        deadline: Deadline,
    ) -> Result<Self, ReadError> {
        let (KeySet::Range(bounds), true) = (&get.keys, Self::can_read(&get)) else {
            panic!("only a range in the order of its keys has pages")
        };
        let (counted, wanted, deadline) = (bounds.clone(), get.revision, deadline.renewed(Instant::now()));
        let (current, revision, pin, count, age) =
            read_history(worker, freshness, deadline, move |history| {
                let span = history.span();
                let revision = wanted.unwrap_or(span.current);
                span.check(revision)?;
                let pin = history.pin(revision);
                let count = history.count(&counted, revision)?;
                Ok((span.current, revision, pin, count, history.age(revision)?))
            })
            .await?;
        let state = worker.state();
        let replica = state.replica().ok_or(ReadError::Unavailable)?.clone();
        let (unread, items_left) = (Some(bounds.clone()), get.limit.unwrap_or(u64::MAX));
        let yields_until = Instant::now() + YIELDING_MAX.saturating_sub(age);
        Ok(Self {
            current,
            count,
            cursor: Cursor { get: get.into(), format, revision, unread, items_left, more: false },
            source: Source { replica, reads: state.history_reads.clone(), deadline, yields_until },
            memory: state.answer_bytes.clone(),
            memory_bytes: state.options.shares.answer_bytes,
            next_item_bytes: 0,
            is_first: true,
            _pin: pin,
        })
    }

    /// Waits for memory, and pauses if writes suffer. Drop the previous page first.
    pub async fn next(&mut self) -> Result<Option<RangePage>, ReadError> {
        while self.cursor.unread.is_some() {
            let (bytes_max, reserved) = self.reserve().await?;
            if let Some(page) = self.read_page(bytes_max, reserved).await? {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// Whether the last page was read. With a filter, the range may also end with keys that yield no further page.
    pub fn is_complete(&self) -> bool {
        self.cursor.unread.is_none()
    }

    /// Whether the limit has left out any key. Known after the last page.
    pub fn more(&self) -> bool {
        self.cursor.more
    }

    /// Measures the unread pages without reading their values. Stops early if they exceed `bytes_max`.
    pub async fn measure(&mut self, bytes_max: u64) -> Result<RangeRest, ReadError> {
        let (mut cursor, mut bytes) = (self.cursor.clone(), 0);
        while cursor.unread.is_some() && bytes <= bytes_max {
            self.source.pause().await;
            let step = self.source.step(move |history| {
                cursor.advance(history, |_, item_bytes| {
                    bytes += item_bytes as u64;
                    Ok(true)
                })?;
                Ok((cursor, bytes))
            });
            (cursor, bytes) = step.await?;
        }
        Ok(RangeRest { bytes, more: cursor.more })
    }

    /// Returns the size of the next page, too. An item that exceeds the whole memory takes all of it.
    async fn reserve(&mut self) -> Result<(usize, OwnedSemaphorePermit), ReadError> {
        let deadline = if std::mem::take(&mut self.is_first) {
            let bytes = (self.memory_bytes / FIRST_PAGES_MIN).min(FIRST_PAGE_BYTES_MAX);
            if let Some(reserved) = self.memory.try_acquire(bytes as u32) {
                return Ok((bytes, reserved));
            }
            self.source.deadline.renewed(Instant::now()).at()
        } else {
            self.source.pause().await
        };
        let bytes = (self.memory_bytes / PAGES_MIN).min(PAGE_BYTES_MAX).max(self.next_item_bytes);
        Ok((bytes, reserve(&self.memory, bytes.min(self.memory_bytes), deadline).await?))
    }

    /// `None` if the step has found no item that fits.
    async fn read_page(
        &mut self,
        bytes_max: usize,
        reserved: OwnedSemaphorePermit,
    ) -> Result<Option<RangePage>, ReadError> {
        let mut cursor = self.cursor.clone();
        let step = self.source.step(move |history| {
            let (body, next_item_bytes) = cursor.fill_page(history, bytes_max)?;
            // The reservation comes along, because this thread goes on if the caller gives up.
            Ok((cursor, body, next_item_bytes, reserved))
        });
        let (cursor, body, next_item_bytes, mut reservation) = step.await?;
        (self.cursor, self.next_item_bytes) = (cursor, next_item_bytes);
        Flow::current().count_cost(body.len() as u64);
        drop(reservation.split(reservation.num_permits().saturating_sub(body.capacity())));
        Ok((!body.is_empty()).then_some(RangePage { body, _reservation: reservation }))
    }
}

impl Source {
    /// Returns the deadline of the next wait.
    async fn pause(&self) -> Instant {
        yield_to_writes(&*self.replica, self.deadline.renewed(Instant::now()).at().min(self.yields_until))
            .await;
        self.deadline.renewed(Instant::now()).at()
    }

    async fn step<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadError> {
        let (replica, deadline) = (self.replica.clone(), self.deadline.renewed(Instant::now()));
        self.deadline = deadline.with_patience_min(STEP_PATIENCE_MIN);
        let read = move |history: &History<'_>| as_bulk_work(&*replica, || read(history));
        scan_history(&self.replica, &self.reads, deadline, read).await
    }
}

/// A position in the answer.
#[derive(Clone)]
struct Cursor {
    get: Arc<Get>,
    format: ItemFormat,
    revision: Revision,
    /// `None` at the end.
    unread: Option<KeyBounds>,
    items_left: u64,
    more: bool,
}

impl Cursor {
    /// Returns the page, and the size of the item that did not fit.
    fn fill_page(
        &mut self,
        history: &History<'_>,
        bytes_max: usize,
    ) -> Result<(Vec<u8>, usize), ReadFailure> {
        let (encode, has_values) = (self.format.encode, self.get.detail == Detail::Values);
        let (mut body, mut next_item_bytes) = (Vec::with_capacity(bytes_max), 0);
        let mut batch = ValueBatch::default();
        let mut page_bytes = 0;
        self.advance(history, |stored, item_bytes| {
            if page_bytes + item_bytes > bytes_max {
                next_item_bytes = item_bytes;
                return Ok(false);
            }
            page_bytes += item_bytes;
            match has_values {
                true => stored.read_with(&mut batch, |item| encode(item, &mut body))?,
                false => encode(&stored.item(), &mut body),
            }
            Ok(true)
        })?;
        history.drain(batch, self.revision, |item| encode(item, &mut body))?;
        if body.len() < body.capacity() / 2 {
            body = body.as_slice().into();
        }
        Ok((body, next_item_bytes))
    }

    /// One step. `take` gets each item of the answer with its encoded size, and returns `false` to leave it to the next step.
    fn advance(
        &mut self,
        history: &History<'_>,
        mut take: impl FnMut(&StoredKey<'_>, usize) -> Result<bool, ReadFailure>,
    ) -> Result<(), ReadFailure> {
        let Some(bounds) = self.unread.take() else { return Ok(()) };
        let Get { descending, detail, changed_in, created_in, .. } = &*self.get;
        let mut passed = 0;
        history.scan(&bounds, self.revision, *descending, |stored| {
            let item = stored.item();
            passed += 1;
            // At the limit, one more key tells whether this page is the last one.
            if passed <= STEP_KEYS_MAX + usize::from(self.items_left == 0) {
                if !changed_in.contains(&item.revision) || !created_in.contains(&item.created) {
                    return Ok(true);
                }
                if self.items_left == 0 {
                    self.more = true;
                    return Ok(false);
                }
                let value_bytes = if *detail == Detail::Values { stored.value_bytes() } else { 0 };
                if take(stored, (self.format.bytes)(&item, value_bytes))? {
                    self.items_left -= 1;
                    return Ok(true);
                }
            }
            self.unread = Some(match descending {
                true => KeyBounds { lower: bounds.lower.clone(), upper: Some([item.key, &[0]].concat()) },
                false => KeyBounds { lower: item.key.to_vec(), upper: bounds.upper.clone() },
            });
            Ok(false)
        })
    }
}
