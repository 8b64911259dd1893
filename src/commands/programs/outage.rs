//! Lets the commands that run beside a program outlast an outage of the cluster, and the renewal of their credentials.

use std::time::Duration;

use tokio::time::sleep;
use vaultdb_client::{ErrorKind, RequestError};

use crate::commands::output::remark;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// If this is set, only the user ends a wait, with a signal. Otherwise the timeout of one request applies.
    pub outlasts_outages: bool,
    /// The token or the certificate comes from files, which may be renewed some time after the cluster begins to refuse it.
    has_renewable_credentials: bool,
    /// Credentials that have never worked are a mistake, and no outage.
    has_succeeded: bool,
}

impl RetryPolicy {
    pub fn new(timeout: Option<Duration>, has_renewable_credentials: bool) -> Self {
        Self { outlasts_outages: timeout.is_none(), has_renewable_credentials, has_succeeded: false }
    }

    pub async fn ask<T>(
        &mut self,
        mut request: impl AsyncFnMut() -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let mut told = None;
        loop {
            let result = request().await;
            self.has_succeeded |= result.is_ok();
            let Err(error) = result else { return result };
            let Some(awaited) = self.awaited_after(&error) else { return Err(error) };
            if told.replace(awaited) != Some(awaited) {
                remark(&format!("waiting for {awaited}: {error} (retrying)"));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns `None` if the error is final.
    fn awaited_after(self, error: &RequestError) -> Option<&'static str> {
        let awaits_renewal = self.has_renewable_credentials && self.has_succeeded;
        match error.code() {
            _ if !self.outlasts_outages => None,
            Some("unauthenticated") if awaits_renewal => Some("new credentials"),
            _ => is_outage(error).then_some("the cluster"),
        }
    }
}

/// A refusal such as `forbidden` does not end by itself.
pub fn is_outage(error: &RequestError) -> bool {
    match error.failures.last().map(|failure| &failure.kind) {
        Some(ErrorKind::Status { status, code: Some(_), .. }) => matches!(status, 408 | 421 | 429 | 500..),
        _ => true,
    }
}
