//! Answers of many messages, and what ends them besides their client.

use std::future::Future;
use std::time::{Duration, Instant};

use futures::stream::{unfold, Stream, StreamExt};
use tokio::time::sleep;
use vaultdb_actors::edge::token_ended;
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::{Consistency, Freshness};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::outbox::Unsent;

/// A stream whose client requires a leader ends after this long without one.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn answer(
    call: &Call,
    messages: impl Stream<Item = Result<Unsent, Error>> + 'static,
) -> Result<AnswerBody, Error> {
    let place =
        call.worker.shared.streams.clone().try_acquire_owned().map_err(|_| Error::TOO_MANY_REQUESTS)?;
    let messages = unfold((messages.boxed_local(), Box::pin(ended(call)), place), |mut state| async move {
        let (messages, ended, _) = &mut state;
        let message = tokio::select! {
            biased;
            error = ended => Err(error),
            message = messages.next() => message?,
        };
        Some((message, state))
    });
    Ok(AnswerBody::Stream(call.wire, call.client.outbox.clone(), messages.boxed_local()))
}

pub(crate) fn ended(call: &Call) -> impl Future<Output = Error> + 'static {
    let (worker, token, requires_leader) = (call.worker.clone(), call.token.clone(), call.requires_leader);
    async move {
        tokio::select! {
            () = worker.shared.stop.wait() => Error::STOPPED,
            () = token_ended(&worker.node, &token), if worker.is_secure() => Error::INVALID_TOKEN,
            () = leader_lost(&worker.node), if requires_leader => Error::NO_LEADER,
        }
    }
}

/// Asks for contact instead of the leader's name, which a node that is cut off may still know.
async fn leader_lost(node: &WorkerHandle) {
    let recent = Freshness { max_staleness: Some(LEADERLESS_MAX / 3), ..Consistency::Stale.into() };
    let mut contact = Instant::now();
    while contact.elapsed() < LEADERLESS_MAX {
        sleep(LEADER_CHECK_INTERVAL).await;
        if node.freshen(recent, Instant::now() + LEADERLESS_MAX / 3).await.is_ok() {
            contact = Instant::now();
        }
    }
}
