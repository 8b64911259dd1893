//! Lets the commands that run beside a program outlast an outage of the cluster, and the renewal of their credentials.

use std::time::Duration;

use tokio::time::{sleep, Instant};
use vaultdb_client::{ErrorKind, RequestError};
use vaultdb_kv::failpoint;

use crate::commands::output::{remark, show_duration};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A file that is mounted from a Kubernetes Secret may get its new content about a minute late.
const RENEWAL_WAIT_MS_MAX: u64 = 60_000;
/// A longer gap between two refusals means that the credentials worked meanwhile, because a refusal takes at most 10 s.
const REFUSAL_GAP_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// If this is set, only the user ends a wait, with a signal. Otherwise the timeout of one request applies.
    pub outlasts_outages: bool,
    /// The token or the certificate comes from files, which may be renewed some time after the cluster begins to refuse it.
    has_renewable_credentials: bool,
    /// Credentials that have never worked are a mistake, and no outage.
    has_succeeded: bool,
    /// Credentials that are refused for this long count as revoked.
    renewal_wait_ms_max: Option<u64>,
}

impl RetryPolicy {
    pub fn new(timeout: Option<Duration>, has_renewable_credentials: bool) -> Self {
        Self {
            outlasts_outages: timeout.is_none(),
            has_renewable_credentials,
            has_succeeded: false,
            renewal_wait_ms_max: None,
        }
    }

    pub fn limiting_wait_for_credentials(self) -> Self {
        Self {
            renewal_wait_ms_max: Some(failpoint::value_or("renewal-wait-ms", RENEWAL_WAIT_MS_MAX)),
            ..self
        }
    }

    /// Repeats a request until it succeeds, or fails in a way that waiting does not help.
    pub async fn retry<T>(
        &mut self,
        mut request: impl AsyncFnMut() -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let mut reported = None;
        let mut refusals = Refusals::default();
        loop {
            let result = request().await;
            self.has_succeeded |= result.is_ok();
            let Err(error) = result else { return result };
            let Some(awaited) = self.awaited_after(&error) else { return Err(error) };
            if let (Some("unauthenticated"), Some(limit_ms)) = (error.code(), self.renewal_wait_ms_max) {
                let refused_for = refusals.note(Instant::now());
                if refused_for >= Duration::from_millis(limit_ms) {
                    let limit = show_duration(limit_ms);
                    remark(&format!(
                        "no new credentials within {limit}: renew them, and start the command again"
                    ));
                    return Err(error);
                }
            }
            if reported != Some(awaited) {
                reported = Some(awaited);
                remark(&format!("waiting for {awaited}: {error} (retrying)"));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns what the command waits for after this error, or `None` if the error is final.
    fn awaited_after(self, error: &RequestError) -> Option<&'static str> {
        let awaits_renewal = self.has_renewable_credentials && self.has_succeeded;
        match error.code() {
            _ if !self.outlasts_outages => None,
            Some("unauthenticated") if awaits_renewal => Some("new credentials"),
            _ => is_outage(error).then_some("the cluster"),
        }
    }
}

/// The first and the last time in an unbroken series of refusals.
#[derive(Default)]
struct Refusals(Option<(Instant, Instant)>);

impl Refusals {
    /// Returns for how long the series has lasted.
    fn note(&mut self, now: Instant) -> Duration {
        let first = match self.0 {
            Some((first, last)) if now - last <= REFUSAL_GAP_MAX => first,
            _ => now,
        };
        self.0 = Some((first, now));
        now - first
    }
}

/// Returns whether an error may end by itself. A refusal such as `forbidden` does not.
pub fn is_outage(error: &RequestError) -> bool {
    match error.failures.last().map(|failure| &failure.kind) {
        Some(ErrorKind::Status { status, code: Some(_), .. }) => matches!(status, 408 | 421 | 429 | 500..),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_renewal_of_a_quiet_watch_gets_the_whole_wait() {
        let start = Instant::now();
        let mut refusals = Refusals::default();
        let lasted =
            [0, 11, 22, 3_600, 3_611].map(|at| refusals.note(start + Duration::from_secs(at)).as_secs());
        assert_eq!(lasted, [0, 11, 22, 0, 11]);
    }
}
