//! Slows writes down while this node's log or its store is behind.
//!
//! Invariant: writes wait here, before openraft. Its thread would otherwise wait for a full queue, and with it heartbeats and votes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::sync::{watch, Mutex, Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout, timeout_at};
use vaultdb_storage::log::LogStore;

use crate::api::ProposeError;
use crate::log_entry::{LogPayload, SharedCommand};
use crate::raft::log_progress::LogProgress;

/// The limit on entries that are not applied yet. Each takes up to 400 bytes in openraft, while its command stays in the log.
const UNAPPLIED_ENTRIES_MAX: u64 = 32_768;
/// The length of openraft's queue, which has at most one command per committed entry. It also fits the entries in flight at the limit.
pub const APPLY_QUEUE_LENGTH: u64 = 4 * UNAPPLIED_ENTRIES_MAX;
/// The limit on appends that are not synced yet. It is half of the operations that the queue of the log takes.
const UNSYNCED_APPENDS_MAX: u64 = 2_048;
/// A waiting batch checks for room at this interval.
const ROOM_POLL: Duration = Duration::from_millis(2);
/// A follower delays its response to an append for at most this long, which is less than the leader waits for it.
const RESPONSE_DELAY_MAX: Duration = Duration::from_secs(5);

pub struct Backlog {
    log: Arc<dyn LogStore<LogPayload>>,
    progress: Arc<LogProgress>,
    applied: watch::Receiver<u64>,
    log_queue_bytes: usize,
    /// This has one permit for each byte of the waiting batches. They may take as much as the queue of the log.
    waiting: Semaphore,
    /// This lock is fair, so batches proceed in the order of their arrival.
    turn: Mutex<()>,
}

impl Backlog {
    pub fn new(
        log: Arc<dyn LogStore<LogPayload>>,
        progress: Arc<LogProgress>,
        applied: watch::Receiver<u64>,
        log_queue_bytes: usize,
    ) -> Self {
        let waiting = Semaphore::new(log_queue_bytes);
        let turn = Mutex::default();
        Self { log, progress, applied, log_queue_bytes, waiting, turn }
    }

    pub fn log_has_room(&self) -> bool {
        let (appends, bytes) = self.progress.unsynced();
        // The last quarter is reserved for batches that openraft has received but not appended yet.
        appends < UNSYNCED_APPENDS_MAX && bytes < self.log_queue_bytes / 4 * 3
    }

    /// Makes the log write and sync, by saving its vote again. Returns whether that has worked.
    pub async fn sync_log(&self) -> bool {
        let Some(vote) = self.log.vote().filter(|_| self.log_has_room()) else { return false };
        let (sender, synced) = tokio::sync::oneshot::channel();
        let done = self.progress.track(0, move |result| {
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        });
        self.log.save_vote(vote, done).is_ok() && matches!(synced.await, Ok(Ok(())))
    }

    /// Counts a batch among those that wait on the leader, until the result is dropped.
    pub fn enter_queue(&self, batch: &[SharedCommand]) -> Result<SemaphorePermit<'_>, ProposeError> {
        let bytes = batch.iter().map(SharedCommand::weight).sum::<usize>().min(self.log_queue_bytes);
        self.waiting.try_acquire_many(bytes as u32).map_err(|_| ProposeError::Overloaded)
    }

    /// Waits on the leader until the log and the store have room. Uncommitted entries count too, since they may all be committed at once.
    pub async fn wait_for_room(
        &self,
        batch: &[SharedCommand],
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        let _waiting = self.enter_queue(batch)?;
        let last = || self.log.bounds().last.map_or(0, |id| id.index);
        let room = async {
            let _turn = self.turn.lock().await;
            while !self.log_has_room() || !keeps_up(last(), *self.applied.borrow()) {
                sleep(ROOM_POLL).await;
            }
        };
        timeout_at(deadline.into(), room).await.map_err(|_| ProposeError::Overloaded)
    }

    /// Waits on a follower until its store is close enough to the committed entries, and returns whether that happened in time. The
    /// response to an append waits for this, and the leader sends no more than its window meanwhile.
    pub async fn wait_for_store(&self, committed: u64) -> bool {
        if keeps_up(committed, *self.applied.borrow()) {
            return true;
        }
        let mut applied = self.applied.clone();
        let caught_up = applied.wait_for(|applied| keeps_up(committed, *applied)).map(drop);
        timeout(RESPONSE_DELAY_MAX, caught_up).await.is_ok()
    }
}

fn keeps_up(index: u64, applied: u64) -> bool {
    index.saturating_sub(applied) < UNAPPLIED_ENTRIES_MAX
}

#[cfg(test)]
mod tests {
    use vaultdb_storage::{LogId, MemLog};

    use super::*;

    #[tokio::test]
    async fn writes_wait_for_the_disk_and_for_the_store() {
        let (log, progress) = (Arc::new(MemLog::new()), Arc::<LogProgress>::default());
        let applied = watch::Sender::new(0);
        let backlog = Backlog::new(log.clone(), progress.clone(), applied.subscribe(), 400);
        let has_room =
            || backlog.wait_for_room(&[], Instant::now() + RESPONSE_DELAY_MAX).now_or_never().is_some();
        for (appends, bytes) in [(1, 300), (UNSYNCED_APPENDS_MAX, 0)] {
            let mut unsynced: Vec<_> = (0..appends).map(|_| progress.track(bytes, drop)).collect();
            assert!(!has_room() && !backlog.log_has_room());
            unsynced.drain(..).for_each(|done| done(Ok(())));
            assert!(has_room());
        }

        let entries = (0..=UNAPPLIED_ENTRIES_MAX).map(|index| (LogId { term: 1, index }, LogPayload::Blank));
        log.append(entries.collect(), Box::new(drop)).expect("they are consecutive");
        assert_eq!(backlog.wait_for_room(&[], Instant::now()).await, Err(ProposeError::Overloaded));
        let (batch, later) = (vec![SharedCommand::placeholder(); 3], Instant::now() + RESPONSE_DELAY_MAX);
        let mut first = Box::pin(backlog.wait_for_room(&batch, later));
        assert_eq!(first.as_mut().now_or_never(), None);
        assert_eq!(backlog.wait_for_room(&batch, later).now_or_never(), Some(Err(ProposeError::Overloaded)));
        assert_eq!(backlog.wait_for_store(UNAPPLIED_ENTRIES_MAX).now_or_never(), None);
        applied.send_replace(1);
        assert_eq!(first.await, Ok(()));
        assert!(has_room() && backlog.wait_for_store(UNAPPLIED_ENTRIES_MAX).await);
    }
}
