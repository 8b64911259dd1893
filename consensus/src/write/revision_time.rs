//! Gives each batch of writes the time of the leader's wall clock, so that every revision has one.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Mutex;
use tokio::time::timeout_at;
use vaultdb_kv::{unix_ms, version, Command};

use crate::api::ProposeError;
use crate::context::Context;
use crate::log_entry::SharedCommand;

pub struct RevisionTime {
    context: Arc<Context>,
    /// Is fair, so batches that wait for the version go on in the order of their arrival.
    turn: Mutex<()>,
}

impl RevisionTime {
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, turn: Mutex::default() }
    }

    /// Stamps the first command. The writes of a new or upgraded cluster wait here until it has the version [`version::PEER_MIN`].
    pub async fn stamp(&self, batch: &mut [SharedCommand], deadline: Instant) -> Result<(), ProposeError> {
        let Some(command) = batch.first_mut().filter(|first| first.inner.is_client_write()) else {
            return Ok(());
        };
        let _turn = self.turn.lock().await;
        let is_raised = || self.context.store.applied().version >= version::PEER_MIN;
        if !is_raised() && self.context.is_leader() {
            let mut applied = self.context.applied.clone();
            drop(timeout_at(deadline.into(), applied.wait_for(|_| is_raised())).await);
        }
        if !is_raised() {
            // The batch has reached no log. With this error, the dispatcher repeats it until its deadline.
            return Err(ProposeError::NotLeader);
        }
        command.inner = Arc::new(Command::Timed { unix_ms: unix_ms(), command: command.inner.clone() });
        Ok(())
    }
}
