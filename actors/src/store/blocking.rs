//! Moves reads that need the disk to the blocking pool.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout_at};
use vaultdb_consensus::tasks::spawn_blocking;
use vaultdb_kv::ReadError;
use vaultdb_storage::{History, ReadFailure, ScanProgress};

use super::deadline::Deadline;
use crate::fairness::stopwatch::{self, Phase};
use crate::fairness::{FairSemaphore, Flow};
use crate::replica::Replica;

/// Runs `read` on this thread, and again on the blocking pool if it needs the disk.
pub(crate) async fn read_history<T: Send + 'static>(
    replica: &Arc<dyn Replica>,
    permits: &FairSemaphore,
    deadline: Deadline,
    read: impl Fn(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
) -> Result<T, ReadError> {
    match replica.store().history_without_waiting().and_then(|history| read(&history)) {
        Err(ReadFailure::NeedsDisk) => {}
        done => return Ok(done?),
    }
    // The future is boxed, so that the futures of reads from memory stay small.
    Box::pin(scan_history(replica, permits, deadline, read)).await
}

/// Runs `read` on the blocking pool. Dropping the future stops the scan.
pub(crate) async fn scan_history<T: Send + 'static>(
    replica: &Arc<dyn Replica>,
    permits: &FairSemaphore,
    deadline: Deadline,
    read: impl FnOnce(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
) -> Result<T, ReadError> {
    let flow = Flow::current();
    let permit = acquire(permits, flow.expected_scan_cost(), 1, deadline.at()).await?;
    let guard = StopOnDrop { progress: Arc::default(), flow };
    let replica = replica.clone();
    let reported = guard.progress.clone();
    let scan = run(permit, move || Ok(read(&replica.store().history()?.reporting(reported))?));
    while_progressing(scan, || guard.progress.steps(), deadline).await
}

/// Stops a scan when it is dropped, and charges the client for the steps that the scan has made.
struct StopOnDrop {
    progress: Arc<ScanProgress>,
    flow: Flow,
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.progress.stop();
        self.flow.count_scan(self.progress.steps());
    }
}

/// Waits for a scan. Each time the deadline passes, it is renewed if it allows that and `steps` has changed.
async fn while_progressing<T>(
    scan: impl std::future::Future<Output = Result<T, ReadError>>,
    steps: impl Fn() -> u64,
    deadline: Deadline,
) -> Result<T, ReadError> {
    let mut scan = pin!(scan);
    let mut until = deadline.renewed(Instant::now()).at();
    let mut seen = 0;
    loop {
        if let Ok(done) = timeout_at(until.into(), &mut scan).await {
            return done;
        }
        let now = Instant::now();
        until = deadline.renewed(now).at();
        if until <= now {
            return Err(ReadError::TimedOut);
        }
        let made = steps();
        let has_stalled = made == seen;
        if has_stalled {
            return Err(ReadError::TimedOut);
        }
        seen = made;
    }
}

/// Runs `read` on the blocking pool once a permit is free. `late` is the error for a read that has begun, but not ended in time.
pub(crate) async fn read_disk<T: Send + 'static>(
    permits: &FairSemaphore,
    cost: u64,
    deadline: Instant,
    late: ReadError,
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let permit = acquire(permits, cost, 1, deadline).await?;
    timeout_at(deadline.into(), run(permit, read)).await.unwrap_or(Err(late))
}

/// Reserves memory for a response. `memory` has one permit for each byte, and its total must be at least `bytes`.
pub(crate) async fn reserve(
    memory: &FairSemaphore,
    bytes: usize,
    deadline: Instant,
) -> Result<OwnedSemaphorePermit, ReadError> {
    let count = u32::try_from(bytes).expect("reservations are far below 4 GiB");
    acquire(memory, count.into(), count, deadline).await
}

async fn acquire(
    permits: &FairSemaphore,
    cost: u64,
    count: u32,
    deadline: Instant,
) -> Result<OwnedSemaphorePermit, ReadError> {
    let _timer = stopwatch::time(Phase::Queue);
    timeout_at(deadline.into(), permits.acquire(&Flow::current(), cost, count))
        .await
        .map_err(|_| ReadError::Overloaded)
}

/// Runs `read` on the blocking pool.
///
/// The permit is held while the blocking thread is busy, even if the caller has given up. It is then held until this worker takes the
/// result, so that results do not pile up while the worker is busy.
async fn run<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let _timer = stopwatch::time(Phase::Reading);
    match spawn_blocking(move || (read(), permit)).await {
        Ok((found, _permit)) => found,
        Err(error) => Err(ReadError::Store { reason: format!("a read did not finish: {error}") }),
    }
}

/// Delays a later page of a listing while the latency of writes suffers. The page keeps at least half of its remaining time.
pub(crate) async fn yield_to_writes(replica: &dyn Replica, deadline: Instant) {
    let now = Instant::now();
    let delay = replica.stages().bulk.delay(now).min(deadline.saturating_duration_since(now) / 2);
    if !delay.is_zero() {
        let _timer = stopwatch::time(Phase::Queue);
        sleep(delay).await;
    }
}

/// Runs a read, and records its duration as bulk work. That determines the delays of [`yield_to_writes`].
pub(crate) fn as_bulk_work<T>(replica: &dyn Replica, read: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = read();
    replica.stages().bulk.record_work(began.elapsed(), Instant::now());
    done
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, poll_fn};
    use std::task::Poll;
    use std::time::Duration;

    use super::*;

    const PATIENCE: Duration = Duration::from_millis(1);

    /// The scan ends after ten looks at its progress, which stops after `steps_max`.
    async fn scan(steps_max: u64, deadline: Deadline) -> Result<(), ReadError> {
        let looks = Cell::new(0);
        let scan = poll_fn(|_| if looks.get() < 10 { Poll::Pending } else { Poll::Ready(Ok(())) });
        while_progressing(scan, || steps_max.min(looks.replace(looks.get() + 1) + 1), deadline).await
    }

    #[actix_rt::test]
    async fn a_scan_outlives_its_timeout_only_while_it_makes_progress() {
        let open = Deadline::extensible(Instant::now(), PATIENCE, None);
        assert_eq!(scan(u64::MAX, open).await, Ok(()));
        assert_eq!(scan(3, open).await, Err(ReadError::TimedOut));
        assert_eq!(scan(u64::MAX, Instant::now().into()).await, Err(ReadError::TimedOut));

        let steps = Cell::new(0);
        let own = Deadline::extensible(Instant::now(), PATIENCE, Some(Instant::now() + 5 * PATIENCE));
        let endless = while_progressing::<()>(pending(), || steps.replace(steps.get() + 1) + 1, own);
        assert_eq!(endless.await, Err(ReadError::TimedOut));
    }
}
