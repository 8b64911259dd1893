//! `GET /v1/kv`: the keys of a range, in pages or as one stream, all of one revision.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{self, Stream, TryStreamExt};
use vaultdb_actors::{Listing, ListingId, ScanFrom, STREAMED_LISTINGS_MAX};
use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{EncodeItem, Key, ListQuery, Page, PageRequest};

use crate::caller::Caller;
use crate::problem::{Code, Problem};
use crate::request::cursor::Cursor;
use crate::request::list_query::{cursor_expired, ListParams};
use crate::request::query::Params;
use crate::response::list_json::{finish_page, push_element, push_line};
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Worker};

/// Bytes of keys and values that a stream reads from the store at once, and holds in memory.
const STREAM_PAGE_BYTES: usize = 256 * 1024;
/// Items that a stream reads at once: empty values take more memory than they count.
const STREAM_PAGE_ITEMS: usize = 4_096;

pub(crate) async fn list(worker: &Rc<Worker>, call: Call<'_>, head_only: bool) -> Result<Reply, Problem> {
    let params = call.params()?;
    let list = ListParams::parse(call.http.uri().query())?;
    if list.cursor.is_none() {
        call.caller.check_listing(&list.query())?;
    }
    let _permit = worker.admit_read(&params)?;
    let deadline = call.deadline(&params, worker.shared.options.request_timeout);
    if !call.wants_stream(Media::Ndjson)? {
        return list_page(worker, call.caller, params, list, deadline, head_only).await;
    }
    if list.cursor.is_some() {
        return Err(Problem::parameter("cursor", "cannot be used with a streamed listing"));
    }
    let items_max = if head_only { Some(1) } else { list.limit };
    let stream =
        PageStream { query: list.query(), items_max, streams_max: STREAMED_LISTINGS_MAX, encode: push_line };
    let (listing, first) = stream.begin(worker, &params, deadline).await?;
    if head_only {
        return Ok(reply(&listing, Media::Ndjson, Content::Omitted));
    }
    let timeout = params.timeout.unwrap_or(worker.shared.options.request_timeout);
    let pages = stream.pages(worker, &listing, first, timeout)?;
    let content = Content::stream_blocks(pages.map_ok(|page| Bytes::from(page.body)));
    Ok(reply(&listing, Media::Ndjson, content))
}

async fn list_page(
    worker: &Worker,
    caller: &Caller,
    params: Params,
    list: ListParams,
    deadline: Instant,
    head_only: bool,
) -> Result<Reply, Problem> {
    let page_items_max = list.page_items_max()?;
    let items_max = if head_only { 1 } else { page_items_max };
    let listings = worker.node.listings();
    let (from, after, query, id) = match list.cursor()? {
        None => {
            let freshness = params.freshness(worker.shared.options.read_consistency)?;
            (ScanFrom::Now(freshness), None, list.query(), None)
        }
        Some(Cursor { listing: id, after }) => {
            let listing = listings.resume(id, Instant::now()).ok_or_else(cursor_expired)?;
            // Cursors can be forged. That of another client is as good as none, and its range is not revealed.
            caller.check_listing(listing.query()).map_err(|_| cursor_expired())?;
            list.check_unchanged(listing.query())?;
            check_freshness(&params, &listing)?;
            let query = listing.query().clone();
            (ScanFrom::Listing(listing), Some(after), query, Some(id))
        }
    };
    let request = PageRequest { query, after, items_max, bytes_max: LIST_BYTES_MAX, encode: push_element };
    let unsent = &worker.shared.unsent_answers;
    unsent.check(0, Instant::now())?;
    let (listing, page) = scan(worker, from, request, deadline).await?;
    if head_only {
        return Ok(reply(&listing, Media::Json, Content::Omitted));
    }
    // Before this listing is kept, possibly in place of another one.
    unsent.check(0, Instant::now())?;
    let next = page.next.clone().map(|after| {
        let id = id.unwrap_or_else(|| listings.keep(listing.clone(), Instant::now()));
        Cursor { listing: id, after }.encode()
    });
    if let (Some(id), None) = (id, &next) {
        listings.finish(id, Instant::now());
    }
    let body = finish_page(page, next.as_deref(), listing.revision());
    Ok(reply(&listing, Media::Json, Content::Bytes(body.into())))
}

/// The consistency of a listing is that of its first page: a later page cannot be fresher.
fn check_freshness(params: &Params, listing: &Listing) -> Result<(), Problem> {
    let level = listing.consistency();
    if params.consistency.is_some_and(|asked| asked != level) {
        return Err(Problem::parameter(
            "consistency",
            format!("must stay {level} for all pages of this listing"),
        ));
    }
    params.freshness(level)?;
    let revision = listing.revision();
    if params.revision.is_some_and(|asked| asked != revision) {
        return Err(Problem::parameter("revision", format!("this listing is at revision {revision}")));
    }
    if params.min_revision.is_some_and(|min| min > revision) {
        return Err(Problem::parameter("min_revision", format!("this listing is at revision {revision}")));
    }
    Ok(())
}

fn reply(listing: &Listing, media: Media, content: Content) -> Reply {
    Reply::new(media, content).at(listing.revision()).of_read(listing.consistency())
}

async fn scan(
    worker: &Worker,
    from: ScanFrom,
    request: PageRequest,
    deadline: Instant,
) -> Result<(Listing, Page), Problem> {
    let consistency = match &from {
        ScanFrom::Now(freshness) => freshness.consistency,
        ScanFrom::Listing(listing) => listing.consistency(),
    };
    let scanned = worker.node.scan(from, request, deadline).await;
    scanned.map_err(|error| Problem::from(error).of_read(consistency))
}

/// Reads a whole range in small pages, each when the client has taken the one before.
pub(crate) struct PageStream {
    pub(crate) query: ListQuery,
    pub(crate) items_max: Option<usize>,
    /// Refuses to stream if this many listings are streamed already.
    pub(crate) streams_max: usize,
    pub(crate) encode: EncodeItem,
}

impl PageStream {
    /// Reads the first page before the answer begins, so that errors up to then get a proper answer.
    pub(crate) async fn begin(
        &self,
        worker: &Worker,
        params: &Params,
        deadline: Instant,
    ) -> Result<(Listing, Page), Problem> {
        let freshness = params.freshness(worker.shared.options.read_consistency)?;
        scan(worker, ScanFrom::Now(freshness), self.request(None), deadline).await
    }

    fn request(&self, after: Option<Key>) -> PageRequest {
        let items_max = self.items_max.unwrap_or(usize::MAX).min(STREAM_PAGE_ITEMS);
        let (query, encode) = (self.query.clone(), self.encode);
        PageRequest { query, after, items_max, bytes_max: STREAM_PAGE_BYTES, encode }
    }

    /// Streams all pages from `first` on. An error aborts the connection, so that no client mistakes a part for
    /// the whole.
    ///
    /// # Errors
    /// 429 `overloaded` if too many listings are streamed.
    pub(crate) fn pages(
        self,
        worker: &Rc<Worker>,
        listing: &Listing,
        first: Page,
        timeout: Duration,
    ) -> Result<impl Stream<Item = io::Result<Page>>, Problem> {
        let lease = StreamLease::new(worker, listing, self.streams_max)?;
        let state = (self, lease, Next::Page(first));
        Ok(stream::try_unfold(state, move |(mut stream, lease, next)| async move {
            let page = match next {
                Next::Page(page) => page,
                Next::After(key) => {
                    let read = lease.read(stream.request(Some(key)), timeout).await;
                    read.inspect_err(|error| log::warn!("a stream of keys was aborted: {error}"))?
                }
                Next::End => return Ok::<_, io::Error>(None),
            };
            stream.items_max = stream.items_max.map(|left| left.saturating_sub(page.items));
            let next = match &page.next {
                Some(last) if stream.items_max != Some(0) => Next::After(last.clone()),
                Some(_) | None => Next::End,
            };
            Ok(Some((page, (stream, lease, next))))
        }))
    }
}

enum Next {
    Page(Page),
    /// The page after this key.
    After(Key),
    End,
}

/// One of the node's streamed listings, released on drop. Between two pages only the id is held, so that the
/// listing can expire if the client stops reading.
struct StreamLease {
    worker: Rc<Worker>,
    id: ListingId,
}

impl StreamLease {
    fn new(worker: &Rc<Worker>, listing: &Listing, streams_max: usize) -> Result<Self, Problem> {
        let id =
            worker.node.listings().stream(listing.clone(), streams_max, Instant::now()).ok_or_else(|| {
                let detail = format!("this node is at its limit of {streams_max} streamed listings");
                let problem = Problem::new(Code::Overloaded, detail).of_read(listing.consistency());
                problem.with_limit(streams_max as u64)
            })?;
        Ok(Self { worker: Rc::clone(worker), id })
    }

    async fn read(&self, request: PageRequest, timeout: Duration) -> io::Result<Page> {
        let now = Instant::now();
        let listing = self.worker.node.listings().resume(self.id, now);
        let listing = listing.ok_or_else(|| io::Error::other("the client read nothing for too long"))?;
        let scanned = scan(&self.worker, ScanFrom::Listing(listing), request, now + timeout).await;
        scanned.map(|(_, page)| page).map_err(|problem| io::Error::other(problem.detail.into_owned()))
    }
}

impl Drop for StreamLease {
    fn drop(&mut self) {
        self.worker.node.listings().forget(self.id);
    }
}
