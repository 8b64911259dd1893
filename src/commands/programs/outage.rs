//! Lets the commands that run beside a program outlast an outage of the cluster.

use std::time::Duration;

use tokio::time::sleep;
use vaultdb_client::{ErrorKind, RequestError};

use crate::commands::output::remark;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryPolicy {
    /// The timeout of one request applies.
    OneRequest,
    /// Only the user ends the wait, with a signal.
    AnyOutage,
}

impl RetryPolicy {
    pub async fn ask<T>(
        self,
        mut request: impl AsyncFnMut() -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let mut has_told = false;
        loop {
            match request().await {
                Err(error) if self == Self::AnyOutage && is_outage(&error) => {
                    if !std::mem::replace(&mut has_told, true) {
                        remark(&format!("waiting for the cluster: {error} (retrying)"));
                    }
                    sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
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
