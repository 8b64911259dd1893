//! Writes with `?ack=leader`, which are answered before they are replicated, and `/v1/writes/{term}-{log_index}`,
//! which reports their outcome.

use std::time::Instant;

use actix_web::http::header::{HeaderValue, LOCATION};
use actix_web::http::StatusCode;
use serde_json::json;
use vaultdb_actors::{CommitStatus, LogId, WorkerHandle};
use vaultdb_kv::Write;

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;
use crate::request::query::number;
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

/// Submits a write and answers once it is on the leader's disk.
pub(crate) async fn accept(writer: &WorkerHandle, write: Write, deadline: Instant) -> Result<Reply, Problem> {
    let LogId { term, index } = writer.accept(write.into(), deadline).await?;
    let reply = Reply::json(&json!({ "accepted": true, "log_index": index, "term": term }));
    let location = HeaderValue::try_from(format!("/v1/writes/{term}-{index}")).expect("digits are valid");
    Ok(Reply { status: StatusCode::ACCEPTED, ..reply }.with_header(LOCATION, location))
}

/// `GET /v1/writes/{term}-{log_index}`
pub(crate) async fn outcome(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let params = call.params()?;
    let _permit = worker.admit_read(&params)?;
    let freshness = params.freshness(worker.shared.options.read_consistency)?;
    let consistency = freshness.consistency;
    let entry = parse_log_id(call.raw_key).map_err(|problem| problem.of_read(consistency))?;
    let deadline = call.deadline(worker, &params);
    let answer = worker.node.commit_status(entry, freshness, deadline).await;
    let (status, revision) = answer.map_err(|error| Problem::from(error).of_read(consistency))?;
    let LogId { term, index } = entry;
    let state = match status {
        CommitStatus::Pending => "pending",
        CommitStatus::Committed => "committed",
        CommitStatus::Lost => "lost",
        CommitStatus::Forgotten => {
            let detail = format!("log index {index} was applied too long ago: its term is no longer stored");
            return Err(Problem::new(Code::WriteNotKnown, detail).of_read(consistency).at(revision));
        }
    };
    let json =
        format!("{{\"state\":\"{state}\",\"term\":{term},\"log_index\":{index},\"revision\":{revision}}}");
    Ok(Reply::json_line(json).at(revision).of_read(consistency))
}

/// Reads `{term}-{log_index}`.
fn parse_log_id(raw: &str) -> Result<LogId, Problem> {
    let id = raw.split_once('-').and_then(|(term, index)| Some((number(term)?, number(index)?)));
    let (term, index) = id.ok_or_else(|| {
        let detail = format!("{} is not the id of a write: <term>-<log_index>", echo(raw.as_bytes()));
        Problem::new(Code::InvalidParameter, detail)
    })?;
    Ok(LogId { term, index })
}
