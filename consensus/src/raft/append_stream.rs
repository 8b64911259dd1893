//! Decides when the next append to a follower is taken from openraft, which puts all entries up to that moment into it.
//!
//! Invariant: no append waits for the answer to an earlier one, unless the window of bytes in flight is full.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::{unfold, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use vaultdb_kv::NodeId;

use super::log_storage::READ_BYTES_MAX;
use super::pacing::Pacing;
use super::type_config::TypeConfig;

/// How long a request that only announces a commit may wait for entries to travel with.
const COMMIT_WAIT: Duration = Duration::from_millis(1);
/// After an append with so many entries, the next ones are sure to follow but take longer. The request then waits for a whole pause.
const BUSY_ENTRIES_MIN: usize = 8;

type Append = AppendEntriesRequest<TypeConfig>;

pub struct Merged {
    pub rpc: Append,
    /// It replaces a request without entries that came before it.
    pub stands_for_two: bool,
}

/// Whether the follower has all committed entries with this append.
pub fn is_current(rpc: &Append) -> bool {
    rpc.last_log_id() >= rpc.leader_commit
}

/// Each append comes with room for [`READ_BYTES_MAX`] in a window of `full_appends_max` times as much. The caller keeps what the
/// append needs until its answer.
pub fn paced(
    input: impl Stream<Item = Append> + Unpin,
    pacing: Arc<Pacing>,
    to: NodeId,
    full_appends_max: usize,
) -> impl Stream<Item = (Merged, OwnedSemaphorePermit)> {
    pacing.forget(to);
    let window = Arc::new(Semaphore::new(full_appends_max * READ_BYTES_MAX));
    let start = (input.fuse(), pacing, window, None, 0);
    // `sent` is the number of entries in the last append, or 0 while the follower catches up.
    unfold(start, move |(mut input, pacing, window, pending, sent)| async move {
        if sent > 0 {
            pacing.pause(to).await;
        }
        let room = window.clone().acquire_many_owned(READ_BYTES_MAX as u32).await.ok()?;
        let rpc = match pending {
            Some(pending) => pending,
            None => input.next().await?,
        };
        let patience = async {
            let pause =
                OptionFuture::from((sent >= BUSY_ENTRIES_MIN).then(|| pacing.pause_unless_hurried(to)));
            tokio::join!(sleep(COMMIT_WAIT), pause);
        };
        let (merged, pending) = merge_commit(rpc, &mut input, patience).await;
        let sent = if is_current(&merged.rpc) { merged.rpc.entries.len() } else { 0 };
        Some(((merged, room), (input, pacing, window, pending, sent)))
    })
}

/// openraft announces each commit to each follower at once, in a request of its own if there are no new entries. Under
/// load the next entries follow a moment later and announce the same, so such a request waits for them. With few
/// connections this saves half of all messages.
///
/// Both requests ask whether the peer has the same previous entry, and a later commit implies the earlier one. Also returns a next
/// request that could not be merged.
async fn merge_commit(
    rpc: Append,
    input: &mut (impl Stream<Item = Append> + Unpin),
    patience: impl Future<Output = ()>,
) -> (Merged, Option<Append>) {
    if !rpc.entries.is_empty() {
        return (Merged { rpc, stands_for_two: false }, None);
    }
    let next = tokio::select! {
        biased;
        next = input.next() => next,
        () = patience => None,
    };
    match next {
        Some(next) if next.prev_log_id == rpc.prev_log_id && next.vote == rpc.vote => {
            (Merged { rpc: next, stands_for_two: true }, None)
        }
        next => (Merged { rpc, stands_for_two: false }, next),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use futures::FutureExt;
    use openraft::entry::RaftEntry;
    use vaultdb_storage::{LogId, Vote};

    use super::super::type_config::{raft_log_id, raft_vote, Entry};
    use super::*;

    fn append(index: u64, committed: u64) -> Append {
        let id = |index| raft_log_id(LogId { term: 1, index });
        Append {
            vote: raft_vote(Vote { term: 1, node_id: 0, committed: true }),
            prev_log_id: Some(id(index - 1)),
            entries: vec![Entry::new_blank(id(index))],
            leader_commit: Some(id(committed)),
        }
    }

    #[tokio::test]
    async fn the_window_counts_bytes() {
        for (bytes, expected) in [(READ_BYTES_MAX, 2), (READ_BYTES_MAX / 16, 17)] {
            let input = futures::stream::iter((1..99).map(|index| append(index, 0)));
            let mut appends = Box::pin(paced(input, Arc::new(Pacing::new(true)), 1, 2));
            let mut send = || appends.next().now_or_never()??.1.split(bytes);
            let mut in_flight: Vec<_> = std::iter::from_fn(&mut send).collect();
            assert_eq!(in_flight.len(), expected);
            in_flight.pop();
            assert!(send().is_some(), "an answer makes room");
        }
    }

    /// The test never yields, so no pause ends.
    #[tokio::test]
    async fn a_slow_follower_pauses_only_once_it_has_caught_up() {
        let (pacing, now) = (Arc::new(Pacing::new(true)), Instant::now());
        pacing.set_voters(0, &[(0..3).collect()]);
        let input = futures::stream::iter((1..9).map(|index| append(index, 3)));
        let mut appends = Box::pin(paced(input, pacing.clone(), 2, 1));
        for (follower, latency_ms) in [(1, 1), (2, 9)] {
            pacing.sent(follower, now);
            pacing.answered(follower, true, now + Duration::from_millis(latency_ms));
        }
        assert_eq!(std::iter::from_fn(|| appends.next().now_or_never()?).count(), 3);
        pacing.hurry(2);
        assert!(appends.next().now_or_never().is_some());
    }
}
