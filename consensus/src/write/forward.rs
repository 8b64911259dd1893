//! Forwards a batch of writes to the leader.

use std::sync::Arc;
use std::time::Instant;

use tokio::time::timeout_at;
use vaultdb_kv::{Command, NodeId};

use crate::api::ProposeError;
use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::transport::connection::CallError;
use crate::transport::connection_pool::Traffic;
use crate::transport::message::{Request, Response};

/// `request` makes the request of the commands and the time that is left for it, in milliseconds; `results` takes the results
/// out of the answer. One answer per command, in order, by the deadline.
pub async fn forward<T: Clone>(
    context: &Context,
    to: NodeId,
    batch: Vec<Arc<Command>>,
    deadline: Instant,
    request: impl FnOnce(Vec<SharedCommand>, u64) -> Request,
    results: impl FnOnce(Response) -> Result<Vec<Result<T, ProposeError>>, Response>,
) -> Vec<Result<T, ProposeError>> {
    let count = batch.len();
    let all = |e: ProposeError| vec![Err(e); count];
    let unknown = |reason: String| all(ProposeError::Unknown { reason });
    let Some(addr) = context.raft_addr(to) else {
        return all(ProposeError::Unreachable { reason: format!("node {to} is not a member") });
    };
    let left = deadline.saturating_duration_since(Instant::now());
    let deadline_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    let request = request(batch.into_iter().map(SharedCommand::new).collect(), deadline_ms);
    let call = context.connections.get(to, &addr, Traffic::Entries).call(request);
    match timeout_at(deadline.into(), call).await {
        Ok(Ok(response)) => match results(response) {
            Ok(results) if results.len() == count => results,
            Ok(results) => unknown(format!("{} responses to {count} writes", results.len())),
            Err(other) => unknown(format!("unexpected response {other:?}")),
        },
        Ok(Err(CallError::NotSent(reason))) => all(ProposeError::Unreachable { reason }),
        Ok(Err(CallError::Lost(reason))) => unknown(reason),
        Err(_) => unknown("no response from the leader in time".into()),
    }
}
