//! Reads a whole range of one revision in small pages, each when the client has taken the one before.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{try_unfold, Stream};
use vaultdb_kv::{EncodeItem, Freshness, Key, ListQuery, Overload, Page, PageRequest, ReadError};

use crate::handle::WorkerHandle;
use crate::node_state::NodeState;
use crate::store::listings::{Listing, ListingId};
use crate::store::ScanFrom;

/// The size of the keys and values that a stream reads from the store at once, and holds in memory.
pub(crate) const PAGE_BYTES: usize = 256 * 1024;
/// The limit for the items that a stream reads at once. Items with empty values take more memory than their size shows.
const PAGE_ITEMS: usize = 4_096;

pub struct PageStream {
    pub query: ListQuery,
    pub items_max: Option<usize>,
    /// The stream is refused if this many listings are streamed already.
    pub streams_max: usize,
    pub encode: EncodeItem,
}

impl PageStream {
    /// Reads the first page. Call this before the response begins, so that an error can still be reported as one.
    pub async fn begin(
        &self,
        worker: &WorkerHandle,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<(Listing, Page), ReadError> {
        worker.scan(ScanFrom::Now(freshness), self.request(None, PAGE_BYTES), deadline).await
    }

    fn request(&self, after: Option<Key>, bytes_max: usize) -> PageRequest {
        let items_max = self.items_max.unwrap_or(usize::MAX).min(PAGE_ITEMS);
        let query = self.query.clone();
        PageRequest { query, after, items_max, bytes_max, encode: self.encode }
    }

    /// Streams all pages from `first` on. After an error, abort the response, so that no client mistakes a part for the whole.
    pub fn pages(
        self,
        worker: &WorkerHandle,
        listing: &Listing,
        first: Page,
        timeout: Duration,
    ) -> Result<impl Stream<Item = io::Result<Page>> + use<>, Overload> {
        let streamed = self.register(worker, listing)?;
        Ok(self.pages_of(worker, streamed.into(), first, PAGE_BYTES, timeout))
    }

    pub(crate) fn register(
        &self,
        worker: &WorkerHandle,
        listing: &Listing,
    ) -> Result<StreamedListing, Overload> {
        let id = worker.listings().stream(listing.clone(), self.streams_max, Instant::now());
        let id = id.ok_or(Overload { max: self.streams_max, noun: "streamed listings" })?;
        Ok(StreamedListing { node: worker.shared_state(), id })
    }

    /// Like [`PageStream::pages`], for a caller that also reads the listing itself, and chooses the size of the later pages.
    pub(crate) fn pages_of(
        self,
        worker: &WorkerHandle,
        streamed: Arc<StreamedListing>,
        first: Page,
        page_bytes: usize,
        timeout: Duration,
    ) -> impl Stream<Item = io::Result<Page>> + use<> {
        let state = (self, worker.clone(), streamed, Next::Page(first));
        try_unfold(state, move |(mut stream, worker, streamed, next)| async move {
            let page = match next {
                Next::Page(page) => page,
                Next::After(key) => {
                    let read = streamed.read(&worker, stream.request(Some(key), page_bytes), timeout).await;
                    match read {
                        Ok(page) => page,
                        Err(error) => {
                            log::warn!("a stream of keys was aborted: {error}");
                            return Err(error);
                        }
                    }
                }
                Next::End => return Ok::<_, io::Error>(None),
            };
            stream.items_max = stream.items_max.map(|left| left.saturating_sub(page.items));
            let next = match &page.next {
                Some(last) if stream.items_max != Some(0) => Next::After(last.clone()),
                Some(_) | None => Next::End,
            };
            Ok(Some((page, (stream, worker, streamed, next))))
        })
    }
}

enum Next {
    Page(Page),
    /// The next page begins after this key.
    After(Key),
    End,
}

/// One of the node's streamed listings, released on drop. Between two pages only the id is held, so that the
/// listing can expire if the client stops reading.
pub(crate) struct StreamedListing {
    pub(crate) node: Arc<NodeState>,
    id: ListingId,
}

impl StreamedListing {
    pub(crate) fn resume(&self) -> io::Result<Listing> {
        let listing = self.node.listings.resume(self.id, Instant::now());
        listing.ok_or_else(|| io::Error::other("the client read nothing for too long"))
    }

    async fn read(&self, worker: &WorkerHandle, request: PageRequest, timeout: Duration) -> io::Result<Page> {
        let scanned = worker.scan(ScanFrom::Listing(self.resume()?), request, Instant::now() + timeout).await;
        scanned.map(|(_, page)| page).map_err(io::Error::other)
    }
}

impl Drop for StreamedListing {
    fn drop(&mut self) {
        self.node.listings.forget(self.id);
    }
}
