//! The service `Watch`. A stream does its next step only when the connection asks for a message, so nothing queues for a slow client.
//!
//! 1. `requests` decodes what the client sends, and `session` answers it.
//! 2. `watches` finds the watches that have something to send.
//! 3. `notice` encodes it.

mod notice;
mod requests;
mod session;
mod watches;

use std::future::Future;
use std::time::{Duration, Instant};

use futures::stream::{unfold, StreamExt};
use hyper::body::Incoming;
use tokio::time::sleep;
use vaultdb_actors::edge::token_ended;
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::{Consistency, Freshness};

use self::session::Session;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;

/// A stream whose client requires a leader ends after this long without one.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn open(body: Incoming, call: &Call) -> Result<AnswerBody, Error> {
    let place =
        call.worker.shared.watch_streams.clone().try_acquire_owned().map_err(|_| Error::TOO_MANY_REQUESTS)?;
    let state = Box::new((Session::new(call.follow_up(), body), Box::pin(ended(call)), place));
    let messages = unfold(state, |mut state| async move {
        let (session, ended, _) = &mut *state;
        let message = tokio::select! {
            biased;
            error = ended => Err(error),
            message = session.next() => message.transpose()?,
        };
        Some((message, state))
    });
    Ok(AnswerBody::Stream(call.wire, call.client.outbox.clone(), messages.boxed_local()))
}

fn ended(call: &Call) -> impl Future<Output = Error> + 'static {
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
