//! Callers that wait at the same time share one request, and no request waits for the round trip of an earlier one.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, Semaphore};
use tokio::time::{timeout_at, Instant};

#[derive(Clone, Copy)]
pub struct Batching {
    pub batch_max: usize,
    /// So many batches begin without a wait. That is enough while the time goes into computing, and keeps them large.
    pub eager_max: usize,
    /// A further one begins this long after the one before it.
    pub spacing: Duration,
    pub in_flight_max: usize,
}

/// For rounds of reads, and for confirmations of the leader.
pub const ROUNDS: Batching =
    Batching { batch_max: 65_536, eager_max: 2, spacing: Duration::from_micros(500), in_flight_max: 64 };

/// Passes all that wait in the queue to `serve` together. Runs for as long as the runtime lives.
pub async fn serve_batches<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
    mut queue: mpsc::Receiver<T>,
    batching: Batching,
    serve: impl Fn(Vec<T>) -> F,
) {
    let [all, eager] = [batching.in_flight_max, batching.eager_max].map(|max| Arc::new(Semaphore::new(max)));
    let mut due = Instant::now();
    while let Some(first) = queue.recv().await {
        let permit = all.clone().acquire_owned().await;
        // A timer would round a time that has just passed up to the next millisecond.
        let eager_permit = match Instant::now() < due {
            true => timeout_at(due, eager.clone().acquire_owned()).await.ok().and_then(Result::ok),
            false => eager.clone().try_acquire_owned().ok(),
        };
        due = Instant::now() + batching.spacing;
        let waiting = std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok()));
        let served = serve(waiting.take(batching.batch_max).collect());
        tokio::spawn(async move {
            served.await;
            drop((permit, eager_permit));
        });
    }
}
