//! Translates between openraft's requests, results and errors and those of the transport.

use std::future::Future;
use std::time::Duration;

use openraft::errors::{NetworkError, RPCError, StreamingError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};

use super::type_config::{log_id, raft_log_id, raft_vote, vote, RaftLogId, TypeConfig};
use crate::log_entry::LogPayload;
use crate::transport::connection::{answer_within, CallError};
use crate::transport::message::{Append, AppendAnswer, Response};

pub type Rpc<T> = Result<T, RPCError<TypeConfig>>;

pub fn rpc_error(e: CallError) -> RPCError<TypeConfig> {
    match e {
        CallError::NotSent(_) => RPCError::Unreachable(Unreachable::new(&e)),
        CallError::Lost(_) => RPCError::Network(NetworkError::new(&e)),
    }
}

pub fn unexpected(response: Response) -> RPCError<TypeConfig> {
    rpc_error(CallError::unexpected(response))
}

pub async fn within(
    limit: Duration,
    call: impl Future<Output = Result<Response, CallError>>,
) -> Rpc<Response> {
    answer_within(limit, call).await.map_err(rpc_error)
}

pub fn append(rpc: AppendEntriesRequest<TypeConfig>) -> Append {
    let entries = rpc.entries.into_iter().map(|e| (log_id(&e.log_id), LogPayload::from(e.payload))).collect();
    Append {
        vote: vote(&rpc.vote),
        prev: rpc.prev_log_id.as_ref().map(log_id),
        entries,
        leader_commit: rpc.leader_commit.as_ref().map(log_id),
    }
}

pub async fn append_answer(
    limit: Duration,
    call: impl Future<Output = Result<Response, CallError>>,
) -> Rpc<AppendAnswer> {
    answer_in(within(limit, call).await?)
}

pub fn answer_in(response: Response) -> Rpc<AppendAnswer> {
    match response {
        Response::Append(answer) => Ok(answer),
        other => Err(unexpected(other)),
    }
}

pub fn append_result(
    answer: AppendAnswer,
    prev: Option<RaftLogId>,
    last: Option<RaftLogId>,
) -> Rpc<AppendResult<TypeConfig>> {
    let hint = match answer {
        AppendAnswer::Success => return Ok(Ok(last)),
        AppendAnswer::Partial(matching) => return Ok(Ok(matching.map(raft_log_id))),
        AppendAnswer::HigherVote(higher) => return Ok(Err(AppendError::HigherVote(raft_vote(higher)))),
        AppendAnswer::Conflict => None,
        AppendAnswer::HintedConflict(ids) => {
            Some(ConflictHint::new(ids.into_iter().map(raft_log_id).collect()))
        }
    };
    // Nothing comes before the first entry, so nothing can conflict with it.
    let log_id = prev.ok_or_else(|| rpc_error(CallError::Lost("conflict before the first entry".into())))?;
    Ok(Err(AppendError::Conflict { log_id, hint }))
}

pub fn streaming_error(e: RPCError<TypeConfig>) -> StreamingError<TypeConfig> {
    match e {
        RPCError::Unreachable(e) => StreamingError::Unreachable(e),
        RPCError::Timeout(e) => StreamingError::Timeout(e),
        RPCError::Network(e) => StreamingError::Network(e),
        RPCError::RemoteError(e) => match e.source {},
    }
}
