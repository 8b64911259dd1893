//! Runs an administrative request on the leader, wherever it was made.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout_at};
use vaultdb_kv::AdminError;

use crate::api::Leader;
use crate::context::Context;
use crate::transport::connection::CallError;
use crate::transport::message::{Request, Response};

const RETRY_MS: u64 = 25;

/// Why a leader did not do what was requested.
pub enum NotDone {
    /// It may succeed later or on another leader.
    Retry,
    Failed(AdminError),
}

impl From<AdminError> for NotDone {
    fn from(e: AdminError) -> Self {
        NotDone::Failed(e)
    }
}

/// Runs `local` if this node leads, else sends `remote` to the leader. Retries until the deadline.
///
/// # Errors
/// Those of the request; [`AdminError::NoLeader`] and [`AdminError::Unknown`] at the deadline.
pub async fn run_on_leader<T, L, F>(
    context: &Context,
    deadline: Instant,
    local: L,
    remote: impl Fn(u64) -> Request,
    unwrap: impl Fn(Response) -> Option<Result<T, AdminError>>,
) -> Result<T, AdminError>
where
    L: Fn() -> F,
    F: Future<Output = Result<T, NotDone>>,
{
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(AdminError::NoLeader);
        }
        let leadership = context.leadership();
        match &leadership.leader {
            Some(_) if leadership.is_local => match timeout_at(deadline.into(), local()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(NotDone::Retry)) => {}
                Ok(Err(NotDone::Failed(e))) => return Err(e),
                Err(_) => return Err(AdminError::Unknown { reason: "the request timed out".into() }),
            },
            Some(leader) => {
                let ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
                if let Some(result) = ask(context, leader, remote(ms), deadline, &unwrap).await {
                    return result;
                }
            }
            None => {}
        }
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
}

/// `None` when the leader was not reached or no longer leads: then nothing was done.
async fn ask<T>(
    context: &Context,
    leader: &Leader,
    request: Request,
    deadline: Instant,
    unwrap: impl Fn(Response) -> Option<Result<T, AdminError>>,
) -> Option<Result<T, AdminError>> {
    let unknown = |reason: String| Some(Err(AdminError::Unknown { reason }));
    match timeout_at(deadline.into(), context.leader_connection(leader).call(request)).await {
        Ok(Ok(Response::Refused(_))) | Ok(Err(CallError::NotSent(_))) => None,
        Ok(Ok(response)) => match unwrap(response) {
            Some(Err(AdminError::NoLeader)) => None,
            Some(result) => Some(result),
            None => unknown("the leader gave an unexpected response".into()),
        },
        Ok(Err(e)) => unknown(e.to_string()),
        Err(_) => unknown("no response before the deadline".into()),
    }
}
