//! `GET /v1/kv` and `GET /v1/search`: the keys of a range, in pages or as one stream, all of one revision.

use std::time::Instant;

use bytes::Bytes;
use futures::TryStreamExt;
use vaultdb_actors::{standing, Listing, ListingId, PageStream, ScanFrom};
use vaultdb_edge::Caller;
use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{Consistency, Freshness, Key, ListQuery, PageRequest, ReadError, Refusal};

use crate::problem::Problem;
use crate::request::cursor::{Cursor, Origin};
use crate::request::list_query::{cursor_expired, ListParams};
use crate::request::query::Params;
use crate::response::list_json::{finish_page, push_element, push_line};
use crate::response::reply::{Content, Media, Reply, STREAM_PIECE_BYTES};
use crate::worker::{Call, Worker};

pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    answer(worker, call, ListParams::parse(call.http.uri().query())?).await
}

pub(crate) async fn search(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    answer(worker, call, ListParams::parse_search(call.http.uri().query())?).await
}

async fn answer(worker: &Worker, call: Call<'_>, list: ListParams) -> Result<Reply, Problem> {
    match call.wants_stream(Media::Ndjson)? {
        true => stream(worker, call, list).await,
        false => page(worker, call, list).await,
    }
}

/// A listing needs the right to read its whole range. A search and a listing of folders leave out the keys that the caller
/// may not read. A folder then appears only if it has a readable key.
fn apply_rights(caller: &Caller, mut query: ListQuery) -> Result<ListQuery, Problem> {
    if query.search.is_none() && query.separator.is_none() {
        caller.check_listing(&query)?;
    } else if let Some(bounds) = query.bounds(None) {
        query.within = Some(caller.readable_parts(&bounds)?.into());
    }
    Ok(query)
}

async fn stream(worker: &Worker, call: Call<'_>, list: ListParams) -> Result<Reply, Problem> {
    if list.cursor.is_some() {
        return Err(Problem::parameter("cursor", "cannot be used with a streamed listing"));
    }
    let query = apply_rights(call.caller, list.query())?;
    let params = call.params()?;
    let _permit = worker.admit_read(&params)?;
    let deadline = call.deadline(worker, &params);
    let items_max = if call.is_head() { Some(1) } else { list.limit };
    let streams_max = worker.node.streamed_listings_max();
    let stream = PageStream { query, items_max, streams_max, encode: push_line };
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let begun = stream.begin(&worker.node, freshness, deadline).await;
    let (listing, first) = begun.map_err(|error| Problem::from(error).of_read(freshness.consistency))?;
    let reply =
        |content| Reply::new(Media::Ndjson, content).at(listing.revision()).of_read(freshness.consistency);
    if call.is_head() {
        return Ok(reply(Content::Omitted));
    }
    let timeout = params.timeout.unwrap_or(worker.shared.options.request_timeout);
    let pages = stream.pages(&worker.node, &listing, first, timeout);
    let pages = pages.map_err(|overload| Problem::from(overload).of_read(freshness.consistency))?;
    let content = Content::stream_blocks(pages.map_ok(|page| Bytes::from(page.body)), STREAM_PIECE_BYTES);
    Ok(reply(content))
}

async fn page(worker: &Worker, call: Call<'_>, list: ListParams) -> Result<Reply, Problem> {
    let mut params = call.params()?;
    let page_items_max = list.page_items_max()?;
    let Position { from, query, consistency, after, id } = match list.cursor()? {
        None => Position::first(worker, &params, &list)?,
        Some(cursor) => {
            check_freshness(&params, cursor.origin)?;
            // A node that is behind waits for this revision, and admission must know that.
            params.min_revision = Some(cursor.origin.revision);
            Position::of_cursor(worker, call.caller, cursor)?
        }
    };
    let query = apply_rights(call.caller, query)?;
    list.check_unchanged(&query)?;
    let _permit = worker.admit_read(&params)?;
    let unsent = &worker.shared.unsent_answers;
    unsent.check(0, Instant::now())?;

    let has_view = matches!(from, ScanFrom::Listing(_));
    let items_max = if call.is_head() { 1 } else { page_items_max };
    let request = PageRequest {
        query: query.clone(),
        after,
        items_max,
        bytes_max: LIST_BYTES_MAX,
        encode: push_element,
    };
    let (listing, page) = match worker.node.scan(from, request, call.deadline(worker, &params)).await {
        Err(ReadError::Refused(Refusal::Compacted { .. } | Refusal::NoHistory)) if id.is_some() => {
            return Err(cursor_expired("has a revision that is no longer in the history"));
        }
        scanned => scanned.map_err(|error| Problem::from(error).of_read(consistency))?,
    };
    let revision = listing.revision();
    let reply = |content| Reply::new(Media::Json, content).at(revision).of_read(consistency);
    if call.is_head() {
        return Ok(reply(Content::Omitted));
    }

    // This check comes before the listing is kept, possibly in place of another one.
    unsent.check(0, Instant::now())?;
    let listings = worker.node.listings();
    let origin = Origin { cluster: own_cluster(worker)?, revision, consistency };
    let next = page.next.clone().map(|after| {
        let id = id.unwrap_or_else(|| listings.keep(listing, Instant::now()));
        Cursor { origin, listing: id, query: Some(query), after }.encode()
    });
    if let Some(id) = id.filter(|_| has_view && next.is_none()) {
        listings.finish(id, Instant::now());
    }
    Ok(reply(Content::Bytes(finish_page(page, next.as_deref(), revision).into())))
}

/// Where a page begins. The first page has no `after` and no `id`.
struct Position {
    from: ScanFrom,
    query: ListQuery,
    consistency: Consistency,
    after: Option<Key>,
    id: Option<ListingId>,
}

impl Position {
    fn first(worker: &Worker, params: &Params, list: &ListParams) -> Result<Self, Problem> {
        let freshness @ Freshness { consistency, .. } =
            params.freshness(worker.shared.options.read_consistency)?;
        Ok(Self { from: ScanFrom::Now(freshness), query: list.query(), consistency, after: None, id: None })
    }

    /// Any node can read the cursor's revision from its history. The first node prefers its view, which outlasts a compaction.
    fn of_cursor(worker: &Worker, caller: &Caller, cursor: Cursor) -> Result<Self, Problem> {
        let Origin { cluster, revision, consistency } = cursor.origin;
        if cluster != own_cluster(worker)? {
            return Err(cursor_expired("is from another cluster"));
        }
        // A forged cursor can name the view of another client, whose query must not be revealed.
        let is_usable =
            |view: &Listing| view.revision() == revision && caller.check_listing(view.query()).is_ok();
        let view = worker.node.listings().resume(cursor.listing, Instant::now()).filter(is_usable);
        let (from, query) = match (view, cursor.query) {
            (Some(view), _) => (ScanFrom::Listing(view.clone()), view.query().clone()),
            (None, Some(query)) => {
                // The first page has proved that the revision is fresh enough, so no leader is needed.
                let reached = Freshness { min_revision: Some(revision), ..Consistency::Stale.into() };
                (ScanFrom::Now(reached), ListQuery { revision: Some(revision), ..query })
            }
            (None, None) => return Err(cursor_expired("has parameters that are too long for another node")),
        };
        Ok(Self { from, query, consistency, after: Some(cursor.after), id: Some(cursor.listing) })
    }
}

fn own_cluster(worker: &Worker) -> Result<u32, ReadError> {
    let standing = standing(&worker.node).ok_or(ReadError::Unavailable)?;
    Ok(crc32fast::hash(standing.cluster_id.as_bytes()))
}

/// The consistency of a listing is that of its first page: a later page cannot be fresher.
fn check_freshness(params: &Params, origin: Origin) -> Result<(), Problem> {
    let Origin { consistency: level, revision, .. } = origin;
    if params.consistency.is_some_and(|asked| asked != level) {
        return Err(Problem::parameter(
            "consistency",
            format!("must stay {level} for all pages of this listing"),
        ));
    }
    params.freshness(level)?;
    if params.revision.is_some_and(|asked| asked != revision) {
        return Err(Problem::parameter("revision", format!("this listing is at revision {revision}")));
    }
    if params.min_revision.is_some_and(|min| min > revision) {
        return Err(Problem::parameter("min_revision", format!("this listing is at revision {revision}")));
    }
    Ok(())
}
