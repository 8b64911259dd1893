//! Earlier states of the keys: `?revision=` of a key, `GET /v1/diff` and `POST /v1/compact`.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use actix_web::dev::Payload;
use serde::{Deserialize, Serialize};
use vaultdb_actors::{transact, History, ReadAnswer, TxnOptions};
use vaultdb_client::{Compacted, KeyDiff, Times, ValueDiff};
use vaultdb_kv::transaction::{Get, Operation};
use vaultdb_kv::{Difference, Freshness, Key, KeySet, Need, ReadError, Refusal, Revision, TxnError};

use crate::handlers::admin_request::AdminRequest;
use crate::problem::Problem;
use crate::request::history_query::HistoryParams;
use crate::request::json::parse;
use crate::request::list_query::ListParams;
use crate::request::query::find_flag;
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

/// For the lines of one page. After this time, they get coarser.
const LINES_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct DiffView {
    from: Revision,
    to: Revision,
    changes: Vec<ChangeView>,
    next: Option<String>,
    #[serde(flatten)]
    times: Times,
}

#[derive(Serialize)]
struct ChangeView {
    #[serde(flatten)]
    change: KeyDiff,
    #[serde(flatten)]
    lines: Option<ValueDiff>,
}

pub(crate) async fn read_at(
    worker: &Worker,
    key: Key,
    revision: Revision,
    freshness: Freshness,
    deadline: Instant,
) -> Result<ReadAnswer, Problem> {
    let get = Operation::Get(Get { revision: Some(revision), ..Get::new(KeySet::One(key)) });
    let options = TxnOptions { freshness, limits: worker.shared.options.limits, ..TxnOptions::default() };
    let mut found = transact(&worker.node, get.into(), options, deadline).await?.last_found();
    Ok(ReadAnswer { found: found.items.pop().map(|(_, stored)| stored), revision })
}

pub(crate) async fn diff(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (params, query) = (call.params()?, call.http.uri().query());
    let mut range = HistoryParams::parse(query)?;
    call.caller.check(&Need::read(&range.all_keys()))?;
    range.from.ok_or_else(|| Problem::parameter("from", "is required, for example from=10m"))?;
    let limit = ListParams::parse(query)?.page_items_max()?;
    let with_lines = find_flag(query, "lines")?;
    let wanted = range.clone();
    let read = move |history: &History<'_>| match wanted.resolve(history)? {
        Ok((revisions, times)) => {
            // The diff of a range runs on the blocking pool, and so does the search for the lines.
            let (found, has_more) =
                history.diff(&wanted.remaining_keys(), revisions.from, revisions.to, limit)?;
            let last_key = found.last().map(|last| last.key.clone());
            Ok(Ok((revisions, times, describe(found, with_lines), last_key.filter(|_| has_more))))
        }
        Err(doubt) => Ok(Err(doubt)),
    };
    let (found, consistency) = call.read_history(worker, &params, read).await?;
    let (revisions, times, changes, next_after) = found?;
    range.after = next_after;
    let next = range.after.is_some().then(|| {
        let lines = if with_lines { "&lines=true" } else { "" };
        format!("/v1/diff?{}&limit={limit}&consistency={consistency}{lines}", range.continuation(revisions))
    });
    let page = DiffView { from: revisions.from, to: revisions.to, changes, next, times };
    Ok(Reply::json(&page).at(revisions.to).of_read(consistency))
}

fn describe(differences: Vec<Difference>, with_lines: bool) -> Vec<ChangeView> {
    let deadline = Instant::now() + LINES_TIME_MAX;
    let view = |Difference { key, before, after }| {
        let [old, new] = [&before, &after].map(|state| state.as_ref().map(|state| &state.value[..]));
        let lines = with_lines.then(|| ValueDiff::new(old, new, deadline));
        let change =
            KeyDiff { key: key.into(), before: before.map(Into::into), after: after.map(Into::into) };
        ChangeView { change, lines }
    };
    differences.into_iter().map(view).collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompactOrder {
    revision: NonZeroU64,
}

pub(crate) async fn compact(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    let revision = parse::<CompactOrder>(&request.body)?.revision.get();
    let oldest_revision =
        match vaultdb_actors::compact(&call.writer(worker), revision, request.deadline).await {
            Ok(_) => revision,
            // An earlier attempt or the automatic compaction was faster.
            Err(TxnError::Read(ReadError::Refused(Refusal::Compacted { oldest }))) => oldest,
            Err(error) => return Err(error.into()),
        };
    Ok(Reply::json(&Compacted { oldest_revision }))
}
