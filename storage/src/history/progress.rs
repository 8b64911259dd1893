//! Connects a long read on a blocking thread with the caller that waits for it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::error::ReadFailure;

#[derive(Debug, Default)]
pub struct ScanProgress {
    steps: AtomicU64,
    is_stopped: AtomicBool,
}

impl ScanProgress {
    /// The records and events that the read has passed.
    pub fn steps(&self) -> u64 {
        self.steps.load(Relaxed)
    }

    /// The read fails with [`ReadFailure::TimedOut`] at its next step.
    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub(crate) fn advance(&self) -> Result<(), ReadFailure> {
        // Only one thread counts, so this needs no locked instruction.
        self.steps.store(self.steps() + 1, Relaxed);
        match self.is_stopped.load(Relaxed) {
            true => Err(ReadFailure::TimedOut),
            false => Ok(()),
        }
    }
}
