//! Warns of each `+` that could mean a plus or a space, and refuses a change that could hit the wrong keys.
//!
//! Invariant: no change goes ahead on one reading while the other reading would change keys to which the caller has rights.

use std::time::Instant;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use vaultdb_actors::{read_history, History, ScanFrom};
use vaultdb_kv::{Consistency, KeyBounds, ListQuery, Need, PageRequest, Revision};

use crate::problem::Problem;
use crate::request::history_query::HistoryParams;
use crate::request::key_path::echo;
use crate::request::plus_sign::{plus_means_space, Readings};
use crate::request::query::{find, find_readings};
use crate::route::{Route, Verb};
use crate::worker::{Call, Worker};

const VAULT_WARNING: HeaderName = HeaderName::from_static("vault-warning");
const ADVICE: &str = "send a space as %20, and a plus as %2B";

/// Returns whether a query has a `+`. Other requests need neither the check nor the warning.
pub(crate) fn has_plus(query: Option<&str>) -> bool {
    query.is_some_and(|query| query.contains('+'))
}

/// Returns the parameters of a route whose values are keys or parts of keys.
fn key_parameters(route: Route, verb: Verb) -> impl Iterator<Item = &'static str> {
    route.parameters(verb).filter(move |name| match *name {
        "key" | "prefix" | "start" | "end" | "separator" | "text" => true,
        "to" => matches!(route, Route::Copy | Route::Move),
        "after" => matches!(route, Route::Copy | Route::Move | Route::Diff | Route::Undo),
        _ => false,
    })
}

/// Adds a header that says how each `+` was read.
pub(crate) fn warn(route: Route, verb: Verb, query: Option<&str>, headers: &mut HeaderMap) {
    let describe = |name: &'static str| {
        let read = |value: &str| Ok(value.contains('+').then(|| plus_means_space(value)));
        // A malformed query has got an error, and needs no warning.
        let is_space = find(query, name, read).ok().flatten().flatten()?;
        Some(match (name, is_space) {
            ("text", _) => "the + in text matches both a plus and a space".to_owned(),
            (_, true) => format!("the + in {name} was read as a space"),
            (_, false) => format!("the + in {name} was read as a plus"),
        })
    };
    let sentences: Vec<String> = key_parameters(route, verb).filter_map(describe).collect();
    if !sentences.is_empty() {
        let warning = format!("{}: {ADVICE}", sentences.join(", and "));
        headers.insert(
            VAULT_WARNING,
            HeaderValue::try_from(warning).expect("the names of parameters are ASCII"),
        );
    }
}

/// Checks a request that is not a read, before its handler runs.
///
/// # Errors
/// 400 `invalid_parameter` if the other reading of a parameter selects keys, and the errors of a read.
pub(crate) async fn refuse_ambiguous(worker: &Worker, call: Call<'_>) -> Result<(), Problem> {
    // A quota must be removable by the name under which it was set, whichever keys have been written since.
    if (call.route, call.verb) == (Route::Quotas, Verb::Delete) {
        return Ok(());
    }
    for name in key_parameters(call.route, call.verb) {
        let Some(Readings { chosen, other: Some(other) }) = find_readings(call.http.uri().query(), name)?
        else {
            continue;
        };
        if selects_keys(worker, call, name, &other).await? {
            let reason = format!("could mean {} or {}: {ADVICE}", echo(&chosen), echo(&other));
            return Err(Problem::parameter(name, reason));
        }
    }
    Ok(())
}

/// Returns whether the request would take or change keys if the parameter `name` had this value.
async fn selects_keys(worker: &Worker, call: Call<'_>, name: &str, value: &Bytes) -> Result<bool, Problem> {
    let query = call.http.uri().query();
    // With `key`, the target of a copy is a single key, too.
    let is_one_key = find_readings(query, "key")?.is_some();
    let bounds = if is_one_key { KeyBounds::only(value) } else { KeyBounds::prefix(value) };
    // A refusal would reveal that keys exist where the caller has no rights.
    if !call.caller.may(&Need::ReadRange(&bounds)) && !call.caller.may(&Need::WriteRange(&bounds)) {
        return Ok(false);
    }
    let params = call.params()?;
    let deadline = call.deadline(worker, &params);
    let _permit = worker.shared.edge.admission.admit()?;
    match (call.route, name) {
        // The keys of an undo need not exist now, because the usual reason for an undo is that they were deleted.
        (Route::Undo, "prefix") => {
            let range = HistoryParams { prefix: Some(value.clone()), ..HistoryParams::parse(query)? };
            has_differences(worker, range, deadline).await
        }
        // A copy may take its source from an earlier revision.
        (Route::Copy, "key" | "prefix") => has_keys(worker, bounds, params.revision, deadline).await,
        _ => has_keys(worker, bounds, None, deadline).await,
    }
}

async fn has_keys(
    worker: &Worker,
    bounds: KeyBounds,
    revision: Option<Revision>,
    deadline: Instant,
) -> Result<bool, Problem> {
    let query =
        ListQuery { within: Some([bounds].into()), revision, keys_only: true, ..ListQuery::default() };
    let request = PageRequest { query, after: None, items_max: 1, bytes_max: 0, encode: |_, _| () };
    let (_, page) =
        worker.node.scan(ScanFrom::Now(Consistency::Linearizable.into()), request, deadline).await?;
    Ok(page.items > 0)
}

async fn has_differences(worker: &Worker, range: HistoryParams, deadline: Instant) -> Result<bool, Problem> {
    let read = move |history: &History<'_>| match range.resolve(history)? {
        Ok((revisions, _)) => {
            let (differences, has_more) = history.diff(&range.all_keys(), revisions.from, revisions.to, 1)?;
            Ok(Ok(has_more || !differences.is_empty()))
        }
        Err(doubt) => Ok(Err(doubt)),
    };
    Ok(read_history(&worker.node, Consistency::Linearizable.into(), deadline, read).await??)
}
