//! Sends the keepalives of this node's clients to the leader. All that wait share one message and one confirmation.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot, Semaphore};
use tokio::time::{sleep, timeout, timeout_at};
use vaultdb_kv::{LeaseTime, ReadError, Refusal};
use vaultdb_storage::StateMachine;

use super::keeper::LeaseKeeper;
use crate::context::Context;
use crate::read_index::batches::{serve_batches, Batching};
use crate::tasks::spawn;
use crate::transport::message::{KeepAliveRequest, KeepAliveResponse, Request, Response};

const WAITING_MAX: usize = 65_536;
const RETRY: Duration = Duration::from_millis(25);
/// After a message with several questions, so that the next one is fuller. Short against the shortest TTL.
const PAUSE: Duration = Duration::from_millis(5);
const MESSAGES: Batching = Batching { batch_max: 4_096, eager_max: 1, spacing: PAUSE, in_flight_max: 32 };

type Waiter = (KeepAliveRequest, oneshot::Sender<KeepAliveResponse>);

/// Usable from any thread.
pub struct KeepAliveSender {
    queue: mpsc::Sender<Waiter>,
    /// Also held between two attempts.
    places: Semaphore,
    store: Arc<StateMachine>,
}

impl KeepAliveSender {
    /// Must be called on the consensus runtime.
    pub fn spawn(context: Arc<Context>, keeper: Arc<LeaseKeeper>) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let store = context.store.clone();
        spawn(serve_batches(waiting, MESSAGES, move |batch| serve(context.clone(), keeper.clone(), batch)));
        Self { queue, places: Semaphore::new(WAITING_MAX), store }
    }

    pub async fn ask(&self, question: KeepAliveRequest, deadline: Instant) -> Result<LeaseTime, ReadError> {
        let _place = self.places.try_acquire().map_err(|_| ReadError::Overloaded)?;
        let attempts = async {
            loop {
                let (waiter, answer) = oneshot::channel();
                self.queue.send((question, waiter)).await.map_err(|_| ReadError::Unavailable)?;
                match answer.await {
                    Ok(KeepAliveResponse::Alive(time)) => return Ok(time),
                    Ok(KeepAliveResponse::Ended) => return Err(Refusal::LeaseNotFound.into()),
                    // Only after the leader has not renewed it: this node may not have applied a promotion yet.
                    Ok(KeepAliveResponse::AskAgain)
                        if question.renew && self.store.follow().following.is_some() =>
                    {
                        return Err(Refusal::Following.into())
                    }
                    Ok(KeepAliveResponse::AskAgain) | Err(_) => sleep(RETRY).await,
                }
            }
        };
        timeout_at(deadline.into(), attempts).await.unwrap_or(Err(ReadError::NoLeader))
    }
}

async fn serve(context: Arc<Context>, keeper: Arc<LeaseKeeper>, batch: Vec<Waiter>) {
    let (questions, waiters): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let is_busy = questions.len() > 1;
    let mut leadership = context.leadership.subscribe();
    let asked = timeout(context.timing.election_timeout_max(), ask_leader(&context, &keeper, questions));
    let answers = tokio::select! {
        answers = asked => answers.ok().flatten(),
        _ = leadership.changed() => None,
    };
    for (waiter, answer) in waiters.into_iter().zip(answers.unwrap_or_default()) {
        // A caller that has given up needs no answer.
        waiter.send(answer).ok();
    }
    if is_busy {
        sleep(PAUSE).await;
    }
}

async fn ask_leader(
    context: &Context,
    keeper: &LeaseKeeper,
    questions: Vec<KeepAliveRequest>,
) -> Option<Vec<KeepAliveResponse>> {
    let leadership = context.leadership();
    if leadership.is_local {
        return keeper.respond(&questions).await;
    }
    match context.leader_connection(leadership.leader.as_ref()?).call(Request::Leases(questions)).await {
        Ok(Response::Leases(answers)) => Some(answers),
        _ => None,
    }
}
