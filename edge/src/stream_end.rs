//! What ends an open stream besides its client: a server that stops, and a token that is no longer valid.

use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;
use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::WorkerHandle;

/// How often a stream checks whether its token is still valid.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A request that has waited this long checks its token again before it takes effect. Otherwise a client could hold back a body,
/// or wait for a future revision, until after a revocation.
pub const RECHECK_AFTER: Duration = Duration::from_millis(50);

/// Ends the streams that would otherwise delay a graceful stop.
#[derive(Debug, Clone, Default)]
pub struct StopSignal(watch::Sender<bool>);

impl StopSignal {
    pub fn send(&self) {
        self.0.send_replace(true);
    }

    /// Resolves when the server stops.
    pub async fn wait(&self) {
        // It cannot be closed while `self` holds a sender.
        let _ = self.0.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }
}

/// Resolves soon after the token was revoked or has expired.
pub async fn token_ended(node: &WorkerHandle, bearer: &str) {
    loop {
        sleep(RECHECK_INTERVAL).await;
        if !is_token_valid(node, bearer).await {
            return;
        }
    }
}

/// As far as this node can find out.
pub async fn is_token_valid(node: &WorkerHandle, bearer: &str) -> bool {
    let found =
        tokens::authenticate(node, bearer, TokenCheck::BestEffort, Instant::now() + RECHECK_INTERVAL).await;
    matches!(found, Ok(Some(_)))
}
