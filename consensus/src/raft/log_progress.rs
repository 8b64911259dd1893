//! What the Raft log's disk is busy with, without touching it.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct LogProgress {
    /// The votes and appends that wait for the disk.
    pending: Mutex<Pending>,
    vote: Mutex<VoteSave>,
}

/// The last vote for which openraft waited. Meanwhile it does nothing else.
#[derive(Debug, Clone, Copy, Default)]
enum VoteSave {
    #[default]
    Never,
    InProgress,
    Done {
        at: Instant,
        took: Duration,
    },
}

#[derive(Debug, Default)]
struct Pending {
    count: u64,
    bytes: usize,
    /// When the last of them completed or, if none did since, when the first was handed over.
    since: Option<Instant>,
}

impl LogProgress {
    /// How long nothing has become durable although something is pending.
    pub fn standstill(&self) -> Duration {
        self.pending.lock().since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The number of pending votes and appends, and their size.
    pub fn unsynced(&self) -> (u64, usize) {
        let pending = self.pending.lock();
        (pending.count, pending.bytes)
    }

    /// Counts a vote or an append as pending until the returned callback, which wraps `done`, is called.
    pub fn track(
        self: &Arc<Self>,
        bytes: usize,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> Box<dyn FnOnce(io::Result<()>) + Send> {
        let mut pending = self.pending.lock();
        pending.count += 1;
        pending.bytes += bytes;
        pending.since.get_or_insert_with(Instant::now);
        let progress = self.clone();
        Box::new(move |result| {
            let mut pending = progress.pending.lock();
            pending.count -= 1;
            pending.bytes -= bytes;
            pending.since = (pending.count > 0).then(Instant::now);
            drop(pending);
            done(result);
        })
    }

    /// Notes that openraft waits for `save`, which makes a vote durable.
    pub async fn save_vote<T>(&self, save: impl Future<Output = T>) -> T {
        let begun = Instant::now();
        *self.vote.lock() = VoteSave::InProgress;
        let saved = save.await;
        *self.vote.lock() = VoteSave::Done { at: Instant::now(), took: begun.elapsed() };
        saved
    }

    pub fn is_saving_vote(&self) -> bool {
        matches!(*self.vote.lock(), VoteSave::InProgress)
    }

    /// When the election in which this node voted last can be decided: a candidate asks the others once its own vote is durable,
    /// and their disks may be as slow as this one. Now, if the vote is still being saved.
    pub fn election_decided(&self) -> Option<Instant> {
        match *self.vote.lock() {
            VoteSave::Never => None,
            VoteSave::InProgress => Some(Instant::now()),
            VoteSave::Done { at, took } => Some(at + took),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Only time counts in which something is pending and nothing completes.
    #[test]
    fn progress_ends_a_standstill() {
        let progress = Arc::new(LogProgress::default());
        assert_eq!(progress.standstill(), Duration::ZERO);
        let (first, second) = (progress.track(0, drop), progress.track(0, drop));
        let begun = progress.pending.lock().since.expect("two are pending");
        first(Ok(()));
        let later = progress.pending.lock().since.expect("one is pending");
        assert!(later >= begun);
        second(Ok(()));
        assert_eq!(progress.standstill(), Duration::ZERO);
    }

    /// No matter how long the disk needs for a vote.
    #[test]
    fn an_election_lasts_as_long_as_a_vote_is_saved() {
        let progress = LogProgress::default();
        assert_eq!(progress.election_decided(), None);
        let begun = Instant::now();
        let save = progress.save_vote(async {
            assert!(progress.is_saving_vote());
            assert!(progress.election_decided() >= Some(begun));
            Instant::now()
        });
        let saved = save.now_or_never().expect("nothing to wait for");
        assert!(!progress.is_saving_vote());
        assert!(progress.election_decided() >= Some(saved));
    }
}
