//! `GET /v1/log`: the recent revisions with their authors, newest first. It has only the keys that the caller may read.

use percent_encoding::percent_encode;
use vaultdb_actors::{ChangeFilter, History, ReadFailure, RevisionSummary};
use vaultdb_client::{ChangedKey, LogEntry, LogPage};
use vaultdb_kv::{unix_ms, KeyBounds, Moment, Refusal, Revision};

use crate::handlers::key_history::find_limit;
use crate::problem::Problem;
use crate::request::history_query::{find_moment, resolve_moment, Doubt, ESCAPED};
use crate::request::query::{decode, find, find_bytes, find_number};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

pub(crate) async fn change_log(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (params, query) = (call.params()?, call.http.uri().query());
    let prefix = find_bytes(query, "prefix")?.unwrap_or_default();
    let keys = call.caller.readable_parts(&KeyBounds::prefix(&prefix))?;
    let by = find(query, "by", |text| Ok(decode(text)?.into_owned()))?.unwrap_or_default();
    let filter = ChangeFilter { keys, by: (!by.is_empty()).then(|| by.clone()) };
    let since = find_moment(query, "since")?;
    let before = find_number(query, "before")?.unwrap_or(Revision::MAX);
    let limit = find_limit(query)?;

    let read = move |history: &History<'_>| match resolve_since(history, since)? {
        Ok(since) => Ok(Ok((history.span(), since, history.change_log(&filter, since + 1..before, limit)?))),
        Err(doubt) => Ok(Err(doubt)),
    };
    let (found, consistency) = call.read_history(worker, &params, read).await?;
    let (span, since, (summaries, unread)) = found?;

    let next = (!unread.is_empty()).then(|| {
        let [prefix, by] = [&prefix[..], by.as_bytes()].map(|text| percent_encode(text, ESCAPED));
        let since = if since > 0 { format!("&since={since}") } else { String::new() };
        let before = unread.end;
        format!(
            "/v1/log?prefix={prefix}&by={by}{since}&before={before}&limit={limit}&consistency={consistency}"
        )
    });
    let compacted_before = (unread.is_empty() && since + 1 < span.oldest).then_some(span.oldest);
    let page = LogPage { entries: summaries.into_iter().map(describe).collect(), next, compacted_before };
    Ok(Reply::json(&page).at(span.current).of_read(consistency))
}

/// A moment before the history means all of it.
fn resolve_since(
    history: &History<'_>,
    since: Option<Moment>,
) -> Result<Result<Revision, Doubt>, ReadFailure> {
    match since.map(|since| resolve_moment(history, "since", Some(since), unix_ms())) {
        None | Some(Err(ReadFailure::Refused(Refusal::Compacted { .. }))) => Ok(Ok(0)),
        Some(resolved) => resolved,
    }
}

fn describe(RevisionSummary { revision, attribution, keys, count }: RevisionSummary) -> LogEntry {
    let keys = keys.into_iter().map(|(key, deleted)| ChangedKey { key: key.into(), deleted }).collect();
    LogEntry { keys, count, ..LogEntry::empty(revision, &attribution) }
}
