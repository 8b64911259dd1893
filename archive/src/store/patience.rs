//! How a command waits for a store that is busy or has gone away.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::Backoff;

/// A request is signed once, and S3 accepts a signature for 15 minutes.
const TIME_MAX: Duration = Duration::from_secs(600);
/// In [`TIME_MAX`], that gives pauses from 100 ms to 10 s, and a notice every 30 s.
const FIRST_PAUSE_SHARE: u32 = 6_000;
const LONGEST_PAUSE_SHARE: u32 = 60;
const NOTICE_SHARE: u32 = 20;

/// Nodes have none: they report the problem at once, and begin again by themselves.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// For each request.
    pub time_max: Duration,
    /// Shows a line to the user.
    pub tell: fn(&str),
}

impl Patience {
    pub fn telling(tell: fn(&str)) -> Self {
        Self { time_max: TIME_MAX, tell }
    }
}

/// The wait of one request.
pub(super) struct Wait<'t> {
    patience: Patience,
    began: Instant,
    backoff: Backoff,
    /// Shared, so that many requests at once give one notice.
    told_at: &'t Mutex<Option<Instant>>,
}

impl<'t> Wait<'t> {
    pub fn begin(patience: Patience, told_at: &'t Mutex<Option<Instant>>) -> Self {
        let backoff =
            Backoff::new(patience.time_max / FIRST_PAUSE_SHARE, patience.time_max / LONGEST_PAUSE_SHARE);
        Self { patience, began: Instant::now(), backoff, told_at }
    }

    /// Returns when the request is to be repeated. The error has the cause, if the time is over.
    pub async fn pause(&mut self, cause: &str) -> Result<(), String> {
        let Patience { time_max, tell } = self.patience;
        let Some(left) = time_max.checked_sub(self.began.elapsed()) else {
            return Err(format!("gave up after {}s: {cause}", time_max.as_secs()));
        };
        if self.is_notice_due() {
            tell(&format!("waiting for object storage: {cause} (retrying for up to {}s)", left.as_secs()));
        }
        tokio::time::sleep(self.backoff.next_pause()).await;
        Ok(())
    }

    fn is_notice_due(&self) -> bool {
        let mut told_at = self.told_at.lock();
        let is_due = told_at.is_none_or(|at| at.elapsed() >= self.patience.time_max / NOTICE_SHARE);
        if is_due {
            *told_at = Some(Instant::now());
        }
        is_due
    }
}
