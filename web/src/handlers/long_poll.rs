//! `?changed_since=N` on reads of a key and on listings: delays the read until its keys have changed after revision N.
//!
//! Invariant: a client that passes each `ETag` on as the next N misses no change. A waiting read holds no request permit.

use std::time::{Duration, Instant};

use actix_web::http::StatusCode;
use tokio::time::sleep_until;
use vaultdb_actors::{Watch, WatchRequest};
use vaultdb_kv::{Consistency, Freshness, KeySet, Need, Revision};

use crate::handlers::watch;
use crate::problem::{Code, Problem};
use crate::request::key_path::key_from_path;
use crate::request::list_query::ListParams;
use crate::request::query::find_number;
use crate::request::watch_query::watched_range;
use crate::response::reply::{Content, Media, Reply};
use crate::route::Route;
use crate::worker::{Call, Worker};

/// For the leader to confirm that a revision does not exist. Without a leader, a `stale` read goes on to wait.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers with `read` once the keys have changed, or else with 304.
pub(crate) async fn long_poll<'a>(
    worker: &Worker,
    call: Call<'a>,
    since: Revision,
    read: impl AsyncFnOnce(Call<'a>) -> Result<Reply, Problem>,
) -> Result<Reply, Problem> {
    // With 0, the client has not seen any state yet.
    if since > 0 {
        let unchanged = wait(worker, &call, since).await?;
        worker.check_serves(call.route)?;
        call.caller.recheck(&worker.node).await?;
        if let Some(not_modified) = unchanged {
            return Ok(not_modified);
        }
    }
    // A change just before the timeout must not make the read fail.
    match read(Call { started: Instant::now(), ..call }).await {
        Ok(reply) => Ok(Reply { etag: reply.etag.or(reply.revision), ..reply }),
        Err(problem) if problem.code == Code::KeyNotFound => {
            Err(Problem { etag: problem.revision, ..problem })
        }
        Err(problem) => Err(problem),
    }
}

/// The answer if nothing has changed by the timeout, or by the time the server stops.
async fn wait(worker: &Worker, call: &Call<'_>, since: Revision) -> Result<Option<Reply>, Problem> {
    let params = call.params()?;
    let options = &worker.shared.options;
    let freshness = params.freshness(options.read_consistency)?;
    let deadline = call.deadline(worker, &params);
    let keys = watched_keys(call)?;
    call.caller.check(&Need::read(&keys))?;
    call.caller.depend_on_reading(keys.clone());
    let permit = worker.admit_read(&params)?;
    let begun = begin(worker, keys, since, freshness, deadline).await;
    drop(permit);
    let Some(mut watch) = begun.map_err(|problem| problem.of_read(freshness.consistency))? else {
        return Ok(None);
    };
    tokio::select! {
        // After an error, too, the keys may have changed.
        _ = watch.next() => return Ok(None),
        () = sleep_until(deadline.into()) => {}
        () = worker.stops_serving() => {}
    }
    let media = if call.route == Route::Kv { Media::Raw } else { Media::Json };
    let reply = Reply::new(media, Content::Omitted).of_read(freshness.consistency);
    Ok(Some(Reply { status: StatusCode::NOT_MODIFIED, etag: watch.progress().or(Some(since)), ..reply }))
}

fn watched_keys(call: &Call<'_>) -> Result<KeySet, Problem> {
    let query = call.http.uri().query();
    let list = ListParams::parse(query)?;
    if list.cursor.is_some() || find_number(query, "revision")?.is_some() {
        return Err(Problem::parameter("changed_since", "cannot be combined with cursor or revision"));
    }
    match call.route {
        Route::List => watched_range(&list.query()),
        _ => key_from_path(call.raw_key).map(KeySet::One),
    }
}

/// `None` if the keys have changed already, or if the history does not tell.
async fn begin(
    worker: &Worker,
    keys: KeySet,
    mut since: Revision,
    freshness: Freshness,
    deadline: Instant,
) -> Result<Option<Watch>, Problem> {
    if let KeySet::One(key) = &keys {
        // A key that exists tells its last change itself, which may be older than the history.
        let answer = worker.node.read(key.clone(), freshness, deadline).await?;
        match answer.found {
            Some(found) if found.revision > since => return Ok(None),
            Some(found) if found.revision == since => since = since.max(answer.revision),
            // A revision after the key's may be that of a change which a restore has lost.
            Some(_) | None => {}
        }
    } else {
        worker.node.shared_read_barrier(freshness, deadline).await?;
    }
    if is_foreign(worker, since, deadline).await {
        return Ok(None);
    }
    match watch::begin(worker, WatchRequest::new(keys, Some(since.saturating_add(1))), deadline).await {
        Err(problem) if problem.code == Code::Compacted => Ok(None),
        begun => begun.map(Some),
    }
}

/// Whether this cluster has not reached a revision that the client has seen.
async fn is_foreign(worker: &Worker, seen: Revision, deadline: Instant) -> bool {
    let deadline = deadline.min(Instant::now() + CONFIRMATION_TIMEOUT);
    seen > worker.node.revision()
        && worker.node.shared_read_barrier(Consistency::Linearizable.into(), deadline).await.is_ok()
        && seen > worker.node.revision()
}
