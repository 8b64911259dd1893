//! Tells open streams that their server stops.

use tokio::sync::watch;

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
