//! Notes when a node that is being rebuilt after a corruption is a full member again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::quarantine::{self, Phase};
use super::scrub::Integrity;
use crate::context::Context;
use crate::membership::quorum::voters_in_force;
use crate::tasks::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until the rebuild is complete; ends at once if there is none.
pub async fn watch_rebuild(context: Arc<Context>, integrity: Arc<Integrity>, data_dir: PathBuf) {
    let reason = match quarantine::found(&data_dir) {
        Ok(Some((Phase::Rebuilding, reason))) => reason,
        Ok(_) | Err(_) => return,
    };
    integrity.begin_rebuild(reason);
    while !is_full_member(&context) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    // If the new data were found corrupt meanwhile, they are about to be set aside before the rebuild was complete.
    if context.store.damage().is_some() {
        return;
    }
    let noted = spawn_blocking(move || quarantine::over(&data_dir)).await;
    if let Ok(Err(e)) = noted {
        log::warn!("cannot record that the rebuild is complete: {e}");
    }
    log::info!("this node is rebuilt");
    integrity.end_rebuild();
}

/// A voter, or a node that is to stay a learner and has the state.
fn is_full_member(context: &Context) -> bool {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let effective = &metrics.membership_config;
    let committed = &metrics.committed_membership_config;
    let voters = voters_in_force(metrics.state, effective.membership(), committed.membership());
    let stays_learner = effective.get_node(&context.me.id).is_some_and(|node| node.stays_learner);
    voters.contains(&context.me.id)
        || (stays_learner && metrics.current_leader.is_some() && *context.applied.borrow() > 0)
}
