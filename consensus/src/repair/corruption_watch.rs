//! Stops consensus once data were found corrupt, or openraft has stopped by itself.
//!
//! Corrupt data are marked before the process exits with code 70, so that the next start repairs them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;
use vaultdb_storage::StateMachine;

use super::journal::Journal;
use crate::context::Context;
use crate::tasks::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long writing the mark may take. Without it, the next start finds the corruption again.
const MARK_MAX: Duration = Duration::from_secs(2);

/// Runs until it has set [`Context::fatal`].
pub async fn watch_corruption(context: Arc<Context>, data_dir: Option<PathBuf>) {
    loop {
        let stopped = context.raft.metrics().borrow_watched().running_state.clone().err();
        // Corruption comes first: if openraft has stopped because of it, its own reason says less.
        let reason = mark_corruption(&context.store, data_dir.as_deref()).await;
        let reason = reason.or_else(|| stopped.map(|reason| reason.to_string()));
        if reason.is_some() {
            context.fatal.send_replace(reason);
            return;
        }
        // openraft's metrics change with each write: checking regularly is cheaper than waking up each time.
        context.tick(CHECK_INTERVAL).await;
    }
}

/// Marks the data if they were found corrupt. Returns the corruption.
pub async fn mark_corruption(store: &StateMachine, data_dir: Option<&Path>) -> Option<String> {
    let damage = store.damage()?;
    if let Some(dir) = data_dir {
        let dir = dir.to_owned();
        let noted = damage.clone();
        let marked = spawn_blocking(move || Journal::note_damage(&dir, noted));
        match timeout(MARK_MAX, marked).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(e))) => log::error!("{e}"),
            Ok(Err(e)) => log::error!("cannot mark the data as corrupt: {e}"),
            Err(_) => log::error!("marking the data as corrupt takes longer than {MARK_MAX:?}"),
        }
    }
    Some(damage.reason)
}
