//! Answers of many messages, and what ends them besides their client.

use std::future::Future;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::stream::{unfold, FuturesUnordered, Stream, StreamExt, TryStreamExt};
use tokio::time::sleep;
use tonic::Code;
use vaultdb_actors::{leader_lost, withdrawn, LagCheck, WorkerHandle, LEADERLESS_MAX, SECOND_CLUSTER};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::method::Method;
use crate::outbox::Unsent;
use crate::wire::Wire;

const LAG_CHECK_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) fn answer(
    call: &Call,
    messages: impl Stream<Item = Result<Unsent, Error>> + 'static,
) -> Result<AnswerBody, Error> {
    let shared = &call.worker.shared;
    // Watches must not cost other clients their leases.
    let places =
        if call.method == Method::LeaseKeepAlive { &shared.keepalive_streams } else { &shared.streams };
    let place = places.clone().try_acquire_owned().map_err(|_| Error::TOO_MANY_REQUESTS)?;
    // In such a set, it is polled only after it has been woken, and not for each message.
    let ended = FuturesUnordered::from_iter([ended(call)]);
    let counters = shared.counters[call.method as usize].clone();
    let messages = messages.inspect_ok(move |_| {
        counters.streamed_out.fetch_add(1, Relaxed);
    });
    let state = (messages.boxed_local(), ended, call.take_open(), place);
    // The client then signs in again, and resumes the watches that it still may have. After `INVALID_TOKEN` it would give up all of them.
    let user_resumes = call.method == Method::Watch && call.wire == Wire::Grpc && call.caller.is_user();
    let messages = unfold(state, move |mut state| async move {
        let (messages, ended, open, _) = &mut state;
        let message = tokio::select! {
            biased;
            error = ended.next() => error.map(Err),
            message = messages.next() => message,
        };
        let message = match message {
            Some(Err(error)) if user_resumes && error == Error::INVALID_TOKEN => {
                Some(Err(Error::ACCESS_CHANGED))
            }
            other => other,
        };
        match (open, &message) {
            (Some(open), Some(Err(error))) => open.code = error.code as usize,
            (Some(open), None) => open.code = Code::Ok as usize,
            _ => {}
        }
        Some((message?, state))
    });
    Ok(AnswerBody::Stream(call.wire, call.client.outbox.clone(), messages.boxed_local()))
}

pub(crate) fn ended(call: &Call) -> impl Future<Output = Error> + use<> {
    let worker = call.worker.clone();
    let caller = call.caller.clone();
    let requires_leader = call.requires_leader;
    let is_watch = matches!(call.method, Method::Watch | Method::Observe);
    let is_for_applications = call.method.is_for_applications();
    async move {
        tokio::select! {
            () = worker.shared.stop.wait() => Error::STOPPED,
            () = withdrawn(&worker.node), if is_for_applications => Error::new(Code::Unavailable, SECOND_CLUSTER),
            () = caller.ended(&worker.node) => Error::INVALID_TOKEN,
            () = leader_lost(&worker.node, LEADERLESS_MAX), if requires_leader => Error::NO_LEADER,
            // Clients resume after this error, on their next endpoint.
            () = fell_behind(&worker.node), if is_watch => Error::TIMED_OUT,
        }
    }
}

async fn fell_behind(node: &WorkerHandle) {
    let mut check = LagCheck::default();
    loop {
        sleep(LAG_CHECK_INTERVAL).await;
        if check.run(node).await.is_err() {
            return;
        }
    }
}
