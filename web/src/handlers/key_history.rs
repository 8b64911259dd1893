//! `GET /v1/history`: the versions of one key, newest first.

use percent_encoding::{percent_encode, NON_ALPHANUMERIC};
use vaultdb_actors::History;
use vaultdb_client::{KeyHistory, KeyVersion};
use vaultdb_kv::{Need, Revision};

use crate::problem::Problem;
use crate::request::query::{find_key, find_number};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

const VERSIONS_DEFAULT: u64 = 100;
const VERSIONS_MAX: usize = 1_000;

pub(crate) async fn key_history(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (params, query) = (call.params()?, call.http.uri().query());
    let key = find_key(query, "key")?.ok_or_else(|| Problem::parameter("key", "is required"))?;
    call.caller.check(&Need::ReadKey(&key))?;
    let limit = find_limit(query)?;
    let until = find_number(query, "before")?.map_or(Revision::MAX, |before| before.saturating_sub(1));
    let wanted = key.clone();
    let read = move |history: &History<'_>| {
        let span = history.span();
        let (events, has_more) = history.versions(&wanted, until.min(span.current), limit)?;
        Ok((span, Vec::from_iter(events.into_iter().map(KeyVersion::from)), has_more))
    };
    let ((span, versions, has_more), consistency) = call.read_history(worker, &params, read).await?;
    let next = versions.last().filter(|_| has_more).map(|last| {
        let key = percent_encode(key.as_bytes(), NON_ALPHANUMERIC);
        format!("/v1/history?key={key}&before={}&limit={limit}&consistency={consistency}", last.revision)
    });
    let page = KeyHistory { versions, next, oldest_revision: span.oldest.max(1) };
    Ok(Reply::json(&page).at(span.current).of_read(consistency))
}

/// Reads the number of revisions that a page may have.
pub(super) fn find_limit(query: Option<&str>) -> Result<usize, Problem> {
    match usize::try_from(find_number(query, "limit")?.unwrap_or(VERSIONS_DEFAULT)) {
        Ok(limit @ 1..=VERSIONS_MAX) => Ok(limit),
        _ => Err(Problem::parameter("limit", format!("must be from 1 to {VERSIONS_MAX}"))),
    }
}
