//! Keeps the listings that continue on another page. Each holds a view of the store open for its client from page to page.
//!
//! All workers share the listings. Invariant: a view is dropped when its listing ends, and the number of views is limited.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::{
    BlobId, Consistency, Lease, LeaseId, ListQuery, Page, PageRequest, ReadError, Revision, Value,
};
use vaultdb_storage::LogId;

use crate::replica::View;

/// How long a listing waits for the request for its next page.
pub const LISTING_IDLE_MAX: Duration = Duration::from_secs(60);
/// How long a listing is kept after its last page, in case the client did not receive it.
const LAST_PAGE_IDLE_MAX: Duration = Duration::from_secs(5);
/// How long a listing waits for a request while the disk is short. Its view keeps the files of deleted keys.
const SHORTAGE_IDLE_MAX: Duration = Duration::from_secs(2);
/// The limit for listings that wait for a request. At the limit, the one that would end first makes room for a new one.
pub const PAGED_LISTINGS_MAX: usize = 64;
/// The number of backups that may be streamed beyond the limit for streamed listings, so that other streams cannot prevent a backup.
pub const BACKUP_STREAMS_RESERVED: usize = 8;

/// A query on one state of the store. Clones share the view.
#[derive(Clone)]
pub struct Listing(Arc<Inner>);

struct Inner {
    view: Box<dyn View>,
    query: ListQuery,
    consistency: Consistency,
}

impl std::fmt::Debug for Listing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Inner { view, query, consistency } = &*self.0;
        write!(f, "Listing({query:?}, {consistency}, at {})", view.revision())
    }
}

impl Listing {
    pub fn new(view: Box<dyn View>, query: ListQuery, consistency: Consistency) -> Self {
        Self(Arc::new(Inner { view, query, consistency }))
    }

    /// Returns the revision of the state that all pages are read from.
    pub fn revision(&self) -> Revision {
        self.0.view.revision()
    }

    /// Returns the last log entry that was applied to that state, or `None` before the first.
    pub fn log_id(&self) -> Option<LogId> {
        self.0.view.log_id()
    }

    pub fn query(&self) -> &ListQuery {
        &self.0.query
    }

    /// Returns the consistency level with which the listing began.
    pub fn consistency(&self) -> Consistency {
        self.0.consistency
    }

    /// Reads one page. This may read the disk, so call it on a blocking thread.
    pub fn page(&self, request: &PageRequest) -> Result<Page, ReadError> {
        self.0.view.page(request)
    }

    /// See [`View::leases`].
    pub(crate) fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Result<Vec<Lease>, ReadError> {
        self.0.view.leases(after, leases_max)
    }

    /// See [`View::blobs`].
    pub(crate) fn blobs(&self, ids: &[BlobId]) -> Result<Vec<Value>, ReadError> {
        self.0.view.blobs(ids)
    }
}

/// Identifies a listing on this node until the process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListingId {
    /// A random number for this process, so that an id from another process matches nothing.
    pub incarnation: u64,
    pub number: u64,
}

/// The open listings of this node.
#[derive(Debug)]
pub struct Listings {
    incarnation: u64,
    open: Mutex<OpenListings>,
}

#[derive(Debug, Default)]
struct OpenListings {
    last_number: u64,
    by_number: HashMap<u64, OpenListing>,
}

#[derive(Debug)]
struct OpenListing {
    listing: Listing,
    kind: Kind,
    ends: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Paged,
    Streamed,
}

impl Default for Listings {
    fn default() -> Self {
        // A new hasher is the standard library's source of random numbers.
        Self { incarnation: RandomState::new().hash_one(std::process::id()), open: Mutex::default() }
    }
}

// Dropping a view may take long. So these methods drop listings only after they have released the lock.
impl Listings {
    /// Keeps a listing until its client asks for the next page.
    pub fn keep(&self, listing: Listing, now: Instant) -> ListingId {
        let mut open = self.open.lock();
        let is_full = open.count(Kind::Paged) >= PAGED_LISTINGS_MAX;
        let mut evicted = None;
        if is_full {
            let first = open.first_to_end(Kind::Paged).expect("the limit is not zero");
            evicted = open.by_number.remove(&first);
        }
        let number = open.add(listing, Kind::Paged, now);
        drop(open);
        drop(evicted);
        ListingId { incarnation: self.incarnation, number }
    }

    /// Keeps a listing while it is streamed. Returns `None` if `streams_max` listings are streamed already.
    pub fn stream(&self, listing: Listing, streams_max: usize, now: Instant) -> Option<ListingId> {
        let mut open = self.open.lock();
        if open.count(Kind::Streamed) >= streams_max {
            return None;
        }
        let number = open.add(listing, Kind::Streamed, now);
        Some(ListingId { incarnation: self.incarnation, number })
    }

    /// Returns the listing and keeps it open for longer. Returns `None` if it has ended.
    pub fn resume(&self, id: ListingId, now: Instant) -> Option<Listing> {
        if id.incarnation != self.incarnation {
            return None;
        }
        let mut open = self.open.lock();
        let entry = open.by_number.get_mut(&id.number).filter(|entry| entry.ends > now)?;
        entry.ends = now + LISTING_IDLE_MAX;
        Some(entry.listing.clone())
    }

    /// Notes that the last page was read. The listing is kept for a moment, so that the client can repeat its request.
    pub fn finish(&self, id: ListingId, now: Instant) {
        if let Some(entry) = self.open.lock().by_number.get_mut(&id.number) {
            entry.ends = now + LAST_PAGE_IDLE_MAX;
        }
    }

    /// Ends a listing at once.
    pub fn forget(&self, id: ListingId) {
        let forgotten = self.open.lock().by_number.remove(&id.number);
        drop(forgotten);
    }

    /// Ends the listings that wait for a request, and have not had one lately. Their next pages come from the history.
    pub fn end_idle(&self, now: Instant) {
        let is_idle = |entry: &OpenListing| entry.ends + SHORTAGE_IDLE_MAX <= now + LISTING_IDLE_MAX;
        let mut open = self.open.lock();
        let paged = open.by_number.values_mut().filter(|entry| entry.kind == Kind::Paged);
        paged.filter(|entry| is_idle(entry)).for_each(|entry| entry.ends = now);
    }

    /// Drops the listings that have ended.
    pub fn sweep(&self, now: Instant) {
        let mut open = self.open.lock();
        let (kept, ended): (HashMap<_, _>, HashMap<_, _>) =
            std::mem::take(&mut open.by_number).into_iter().partition(|(_, entry)| entry.ends > now);
        open.by_number = kept;
        drop(open);
        drop(ended);
    }

    pub(crate) fn clear(&self) {
        let all = std::mem::take(&mut self.open.lock().by_number);
        drop(all);
    }
}

impl OpenListings {
    fn count(&self, kind: Kind) -> usize {
        self.by_number.values().filter(|entry| entry.kind == kind).count()
    }

    fn first_to_end(&self, kind: Kind) -> Option<u64> {
        let open = self.by_number.iter().filter(|(_, entry)| entry.kind == kind);
        open.min_by_key(|(_, entry)| entry.ends).map(|(number, _)| *number)
    }

    fn add(&mut self, listing: Listing, kind: Kind, now: Instant) -> u64 {
        self.last_number += 1;
        self.by_number.insert(self.last_number, OpenListing { listing, kind, ends: now + LISTING_IDLE_MAX });
        self.last_number
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::options::STREAMED_LISTINGS_MAX;

    /// Each view holds a clone, so that the live views can be counted.
    struct CountedView {
        _live: Arc<()>,
    }

    impl View for CountedView {
        fn revision(&self) -> Revision {
            7
        }

        fn log_id(&self) -> Option<LogId> {
            None
        }

        fn page(&self, _: &PageRequest) -> Result<Page, ReadError> {
            Ok(Page::empty())
        }

        fn leases(&self, _: Option<LeaseId>, _: usize) -> Result<Vec<Lease>, ReadError> {
            Ok(Vec::new())
        }

        fn blobs(&self, _: &[BlobId]) -> Result<Vec<Value>, ReadError> {
            Ok(Vec::new())
        }
    }

    fn listing(live: &Arc<()>) -> Listing {
        Listing::new(Box::new(CountedView { _live: live.clone() }), ListQuery::default(), Consistency::Stale)
    }

    fn live_views(live: &Arc<()>) -> usize {
        Arc::strong_count(live) - 1
    }

    /// A listing ends a minute after the last request, and the view is dropped.
    #[test]
    fn a_shortage_ends_only_listings_that_wait_in_vain() {
        let (live, listings, start) = (Arc::new(()), Listings::default(), Instant::now());
        let now = start + SHORTAGE_IDLE_MAX;
        let streamed = listings.stream(listing(&live), STREAMED_LISTINGS_MAX, start).unwrap();
        let ids = [listings.keep(listing(&live), start), listings.keep(listing(&live), now), streamed];
        listings.end_idle(now);
        assert_eq!(ids.map(|id| listings.resume(id, now).is_some()), [false, true, true]);
    }

    #[test]
    fn idle_listings_end() {
        let (live, listings, start) = (Arc::new(()), Listings::default(), Instant::now());
        let kept = listings.keep(listing(&live), start);
        let streamed = listings.stream(listing(&live), STREAMED_LISTINGS_MAX, start).unwrap();
        let later = start + LISTING_IDLE_MAX - Duration::from_millis(1);
        assert_eq!(listings.resume(kept, later).unwrap().revision(), 7);
        listings.sweep(start + LISTING_IDLE_MAX);
        assert_eq!(live_views(&live), 1);
        assert!(listings.resume(streamed, later).is_none());
        assert!(listings.resume(kept, later + LISTING_IDLE_MAX).is_none(), "ended, but not swept yet");
        listings.sweep(later + LISTING_IDLE_MAX);
        assert_eq!(live_views(&live), 0);
    }

    /// The last page can be requested again for a moment.
    #[test]
    fn finished_listings_end_soon() {
        let (live, listings, now) = (Arc::new(()), Listings::default(), Instant::now());
        let id = listings.keep(listing(&live), now);
        listings.finish(id, now);
        assert!(listings.resume(id, now + LAST_PAGE_IDLE_MAX / 2).is_some());
        listings.finish(id, now);
        listings.sweep(now + LAST_PAGE_IDLE_MAX);
        assert_eq!(live_views(&live), 0);
        let id = listings.keep(listing(&live), now);
        listings.forget(id);
        assert_eq!(live_views(&live), 0);
        assert!(listings.resume(id, now).is_none());
    }

    /// A new paged listing replaces the one that ends first; a new stream is refused. Neither affects the other kind.
    #[test]
    fn listings_are_bounded() {
        let (live, listings, start) = (Arc::new(()), Listings::default(), Instant::now());
        let at = |index: usize| start + Duration::from_millis(index as u64);
        let ids: Vec<_> =
            (0..PAGED_LISTINGS_MAX).map(|index| listings.keep(listing(&live), at(index))).collect();
        assert!(listings.resume(ids[0], at(100)).is_some());
        listings.finish(ids[9], at(100));
        for evicted in [9, 1, 2] {
            listings.keep(listing(&live), at(200));
            assert_eq!(live_views(&live), PAGED_LISTINGS_MAX);
            assert!(listings.resume(ids[evicted], at(200)).is_none(), "{evicted}");
        }
        assert!(listings.resume(ids[0], at(200)).is_some());
        let streams: Vec<_> = (0..STREAMED_LISTINGS_MAX)
            .map(|_| listings.stream(listing(&live), STREAMED_LISTINGS_MAX, start).unwrap())
            .collect();
        assert!(listings.stream(listing(&live), STREAMED_LISTINGS_MAX, start).is_none());
        listings.forget(streams[0]);
        assert!(listings.stream(listing(&live), STREAMED_LISTINGS_MAX, start).is_some());
        listings.clear();
        assert_eq!(live_views(&live), 0);
    }

    #[test]
    fn ids_of_another_process_match_nothing() {
        let (live, now) = (Arc::new(()), Instant::now());
        let (one, other) = (Listings::default(), Listings::default());
        let id = one.keep(listing(&live), now);
        other.keep(listing(&live), now);
        assert!(other.resume(id, now).is_none());
    }
}
