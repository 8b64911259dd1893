//! The leader adds a reading of its clock to the log when the history needs one and nobody writes (ADR 23).

use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_kv::{unix_ms, Command, CLOCK_SKEW_MS_MAX};

use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::write::propose::Proposer;

/// Well within half of the smallest jump.
const CHECK_INTERVAL: Duration = Duration::from_millis(CLOCK_SKEW_MS_MAX / 4);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs for as long as consensus does.
pub async fn note_time(context: Arc<Context>, proposer: Arc<Proposer>) {
    loop {
        context.tick(CHECK_INTERVAL).await;
        if context.is_leader()
            && context.store.history_without_waiting().is_ok_and(|history| history.needs_reading(unix_ms()))
        {
            let command = SharedCommand::new(Arc::new(Command::NoteTime { unix_ms: unix_ms() }));
            // After a failure, the next check comes to the same conclusion.
            proposer.propose(std::iter::once(command), Instant::now() + PROPOSE_TIMEOUT).await;
        }
    }
}
