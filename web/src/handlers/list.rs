//! `GET /v1/kv` and `GET /v1/search`: the keys of a range, in pages or as one stream, all of one revision.

use std::time::Instant;

use bytes::Bytes;
use futures::TryStreamExt;
use vaultdb_actors::{Listing, PageStream, ScanFrom};
use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{ListQuery, Page, PageRequest};

use crate::problem::Problem;
use crate::request::cursor::Cursor;
use crate::request::list_query::{cursor_expired, ListParams};
use crate::request::query::Params;
use crate::response::list_json::{finish_page, push_element, push_line};
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Worker};

pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let list = ListParams::parse(call.http.uri().query())?;
    let query = list.query();
    if list.cursor.is_none() {
        call.caller.check_listing(&query)?;
    }
    answer(worker, call, (list, query)).await
}

/// Unlike a listing, a search leaves out the keys that the caller may not read.
pub(crate) async fn search(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let list = ListParams::parse_search(call.http.uri().query())?;
    let mut query = list.query();
    if let Some(bounds) = query.bounds(None) {
        query.within = Some(call.caller.readable_parts(&bounds)?.into());
    }
    answer(worker, call, (list, query)).await
}

async fn answer(
    worker: &Worker,
    call: Call<'_>,
    (list, query): (ListParams, ListQuery),
) -> Result<Reply, Problem> {
    let params = call.params()?;
    let _permit = worker.admit_read(&params)?;
    let deadline = call.deadline(worker, &params);
    if !call.wants_stream(Media::Ndjson)? {
        return list_page(worker, call, params, (list, query), deadline).await;
    }
    if list.cursor.is_some() {
        return Err(Problem::parameter("cursor", "cannot be used with a streamed listing"));
    }
    let items_max = if call.is_head() { Some(1) } else { list.limit };
    let streams_max = worker.node.streamed_listings_max();
    let stream = PageStream { query, items_max, streams_max, encode: push_line };
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let begun = stream.begin(&worker.node, freshness, deadline).await;
    let (listing, first) = begun.map_err(|error| Problem::from(error).of_read(freshness.consistency))?;
    if call.is_head() {
        return Ok(reply(&listing, Media::Ndjson, Content::Omitted));
    }
    let timeout = params.timeout.unwrap_or(worker.shared.options.request_timeout);
    let pages = stream.pages(&worker.node, &listing, first, timeout);
    let pages = pages.map_err(|overload| Problem::from(overload).of_read(freshness.consistency))?;
    let content = Content::stream_blocks(pages.map_ok(|page| Bytes::from(page.body)));
    Ok(reply(&listing, Media::Ndjson, content))
}

async fn list_page(
    worker: &Worker,
    call: Call<'_>,
    params: Params,
    (list, query): (ListParams, ListQuery),
    deadline: Instant,
) -> Result<Reply, Problem> {
    let page_items_max = list.page_items_max()?;
    let items_max = if call.is_head() { 1 } else { page_items_max };
    let listings = worker.node.listings();
    let (from, after, query, id) = match list.cursor()? {
        None => {
            let freshness = params.freshness(worker.shared.options.read_consistency)?;
            (ScanFrom::Now(freshness), None, query, None)
        }
        Some(Cursor { listing: id, after }) => {
            let listing = listings.resume(id, Instant::now()).ok_or_else(cursor_expired)?;
            // Cursors can be forged. That of another client is as good as none, and its range is not revealed.
            call.caller.check_listing(listing.query()).map_err(|_| cursor_expired())?;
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
    if call.is_head() {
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
