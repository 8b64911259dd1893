//! Work that takes long and runs beside the segments: a full backup, or deleting.

use std::future::Future;
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::task::{spawn_local, JoinHandle};

use super::target::Setback;

/// An attempt that failed is followed by a pause as long as it took, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Runs one attempt at a time, which ends when this is dropped.
pub(super) struct Job {
    running: Option<(JoinHandle<Result<(), Setback>>, Instant)>,
    pause_min: Duration,
    paused_until: Instant,
    /// Of the last attempt.
    pub setback: Option<Setback>,
}

impl Job {
    pub fn new(pause_min: Duration) -> Self {
        Self { running: None, pause_min, paused_until: Instant::now(), setback: None }
    }

    pub fn may_start(&self) -> bool {
        self.running.is_none() && Instant::now() >= self.paused_until
    }

    pub fn start(&mut self, attempt: impl Future<Output = Result<(), Setback>> + 'static) {
        self.running = Some((spawn_local(attempt), Instant::now()));
    }

    /// Takes the outcome of an attempt that has ended, and returns when that began. Passes a panic on to the supervisor.
    pub fn take_ended(&mut self) -> Option<Instant> {
        let (task, began) = self.running.as_mut().filter(|(task, _)| task.is_finished())?;
        let (outcome, began) = (task.now_or_never()?, *began);
        self.running = None;
        self.setback = match outcome {
            Ok(outcome) => outcome.err(),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_) => Some(Setback::NotReady),
        };
        if self.setback.is_some() {
            self.paused_until = Instant::now() + began.elapsed().clamp(self.pause_min, PAUSE_MAX);
        }
        Some(began)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.running {
            task.abort();
        }
    }
}
