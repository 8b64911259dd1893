//! Counts for how long this node has been without a leader that has a majority. A node that is cut off still knows the name of
//! its last leader, so the name does not tell.
//!
//! Invariant: only time in which this process runs is counted. A node that was paused has not looked for a leader.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::Instant as _;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::read_index::confirmation::ReadIndex;
use crate::transport::message::ReadOnlyOption;

const TICK: Duration = Duration::from_millis(100);

/// Keeps [`Context::leaderless`] up to date for as long as consensus runs. Sends nothing while heartbeats arrive.
pub async fn watch_contact(context: Arc<Context>, read_index: Arc<ReadIndex>) {
    loop {
        context.tick(TICK).await;
        if !has_heartbeats(&context, &read_index) {
            tokio::select! {
                () = find_leader(&context, &read_index) => {}
                never = count(&context) => match never {},
            }
            context.leaderless.send_if_modified(|time| !std::mem::take(time).is_zero());
        }
    }
}

fn has_heartbeats(context: &Context, read_index: &ReadIndex) -> bool {
    let last = match context.is_leader() {
        true => context.raft.metrics().borrow_watched().last_quorum_acked.map(|at| at.elapsed()),
        false => read_index.leader_heard_ago(),
    };
    last.is_some_and(|ago| ago < context.timing.election_timeout_max())
}

/// Heartbeats do not end the search: a leader without a majority sends them at intervals.
async fn find_leader(context: &Context, read_index: &ReadIndex) {
    let limit = context.timing.election_timeout_max();
    while !matches!(timeout(limit, read_index.get(ReadOnlyOption::Quorum)).await, Ok(Ok(_))) {
        sleep(TICK).await;
    }
}

async fn count(context: &Context) -> Infallible {
    loop {
        sleep(TICK).await;
        context.leaderless.send_modify(|time| *time += TICK);
    }
}
