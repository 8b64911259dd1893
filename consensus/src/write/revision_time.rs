//! Gives each batch of writes the time of the leader's wall clock, so that every revision has one.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::timeout_at;
use vaultdb_kv::{unix_ms, version, Command};

use crate::context::Context;
use crate::log_entry::SharedCommand;

/// A new cluster gets its version at once, unless a founder is down.
const VERSION_WAIT_MAX: Duration = Duration::from_millis(500);

pub struct RevisionTime {
    context: Arc<Context>,
    /// Until then, writes wait for the version of a new cluster.
    version_deadline: OnceLock<Instant>,
    /// Is fair, so batches that wait for the version go on in the order of their arrival.
    turn: Mutex<()>,
}

impl RevisionTime {
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, version_deadline: OnceLock::new(), turn: Mutex::default() }
    }

    /// Stamps the first command. The first writes of a new cluster wait here until its history begins.
    pub async fn stamp(&self, batch: &mut [SharedCommand], deadline: Instant) {
        let Some(command) = batch.first_mut().filter(|first| first.inner.is_client_write()) else { return };
        let _turn = self.turn.lock().await;
        let version = || self.context.store.applied().version;
        if version() == version::UNSET && self.context.is_leader() {
            let until = *self.version_deadline.get_or_init(|| Instant::now() + VERSION_WAIT_MAX);
            let mut applied = self.context.applied.clone();
            drop(
                timeout_at(until.min(deadline).into(), applied.wait_for(|_| version() != version::UNSET))
                    .await,
            );
        }
        if version() >= version::HISTORY {
            command.inner = Arc::new(Command::Timed { unix_ms: unix_ms(), command: command.inner.clone() });
        }
    }
}
