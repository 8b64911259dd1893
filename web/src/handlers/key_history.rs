//! `GET /v1/history`: the versions of one key, newest first.

use std::time::Instant;

use percent_encoding::{percent_encode, NON_ALPHANUMERIC};
use vaultdb_actors::{read_history, History};
use vaultdb_client::{KeyHistory, KeyVersion};
use vaultdb_kv::{Key, KeyEvent, Need, Revision};

use crate::problem::Problem;
use crate::request::list_query::parse_bytes;
use crate::request::query::{find, find_number};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

const VERSIONS_DEFAULT: u64 = 100;
const VERSIONS_MAX: usize = 1_000;

pub(crate) async fn key_history(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (params, query) = (call.params()?, call.http.uri().query());
    let key = find(query, "key", |text| Ok(Key::new(parse_bytes("key", text)?)?))?
        .ok_or_else(|| Problem::parameter("key", "is required"))?;
    call.caller.check(&Need::ReadKey(&key))?;
    let Ok(limit @ 1..=VERSIONS_MAX) =
        usize::try_from(find_number(query, "limit")?.unwrap_or(VERSIONS_DEFAULT))
    else {
        return Err(Problem::parameter("limit", format!("must be from 1 to {VERSIONS_MAX}")));
    };
    let until = find_number(query, "before")?.map_or(Revision::MAX, |before| before.saturating_sub(1));
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let _permit = worker.admit_read(&params)?;
    worker.shared.unsent_answers.check(0, Instant::now())?;
    let wanted = key.clone();
    let read = move |history: &History<'_>| {
        let span = history.span();
        Ok((span, history.versions(&wanted, until.min(span.current), limit)?))
    };
    let deadline = call.scan_deadline(&params, worker.shared.options.request_timeout);
    let consistency = freshness.consistency;
    let (span, (events, has_more)) = read_history(&worker.node, freshness, deadline, read)
        .await
        .map_err(|error| Problem::from(error).of_read(consistency))?;
    let next = events.last().filter(|_| has_more).map(|last| {
        let key = percent_encode(key.as_bytes(), NON_ALPHANUMERIC);
        format!("/v1/history?key={key}&before={}&limit={limit}&consistency={consistency}", last.revision)
    });
    let versions = events.into_iter().map(|KeyEvent { revision, time_ms, after, .. }| KeyVersion {
        revision,
        time_ms: (time_ms > 0).then_some(time_ms),
        state: after.map(Into::into),
    });
    let page = KeyHistory { versions: versions.collect(), next, oldest_revision: span.oldest.max(1) };
    Ok(Reply::json(&page).at(span.current).of_read(consistency))
}
