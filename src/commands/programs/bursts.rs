//! Gathers the changes of a watch into bursts, for the commands that run a program after them.
//!
//! Changes do not queue up here while the program runs: the watch is a position in the history of the cluster.

use std::time::Duration;

use tokio::time::{sleep, timeout_at, Instant};
use vaultdb_client::{Cluster, Event, RequestError, Watch, WatchOptions};

use crate::advice::with_advice;
use crate::commands::output::{remark, to_json};
use crate::commands::programs::outage::{is_outage, RetryPolicy};
use crate::failure::Failure;

/// A burst ends after this long without a change, or at one of the limits. Its last revision is never split.
const QUIET_TIME: Duration = Duration::from_millis(100);
const BURST_TIME_MAX: Duration = Duration::from_secs(1);
const BURST_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy)]
pub enum Watched<'a> {
    Key(&'a [u8]),
    Prefixes(&'a [&'a [u8]]),
}

impl Watched<'_> {
    pub async fn begin(self, cluster: &Cluster, options: WatchOptions) -> Result<Watch, RequestError> {
        match self {
            Self::Key(key) => cluster.watch_key(key, options).await,
            Self::Prefixes(prefixes) => cluster.watch_prefixes(prefixes, options).await,
        }
    }
}

/// The changes for one run. Without any, all keys may have changed.
#[derive(Default)]
pub struct Burst {
    /// A line of JSON for each event.
    pub input: String,
    pub last: Option<Event>,
    pub revisions: u64,
}

pub struct Bursts<'a> {
    pub watch: Watch,
    cluster: &'a Cluster,
    keys: Watched<'a>,
    options: WatchOptions,
    pub retry_policy: RetryPolicy,
    /// The longest of the random waits by which several instances react one after the other.
    splay: Duration,
}

impl<'a> Bursts<'a> {
    pub async fn begin(
        cluster: &'a Cluster,
        keys: Watched<'a>,
        options: WatchOptions,
        mut retry_policy: RetryPolicy,
        splay: Duration,
    ) -> Result<Self, Failure> {
        let watch = retry_policy.retry(async || keys.begin(cluster, options).await).await?;
        Ok(Self { watch, cluster, keys, options, retry_policy, splay })
    }

    pub async fn next(&mut self, revisions_max: u64) -> Result<Burst, Failure> {
        let mut events = match self.retry_policy.retry(async || self.watch.next().await).await {
            Err(error) if self.may_start_over(&error) => {
                remark(&format!("starting over, because changes were missed: {error}"));
                *self =
                    Self::begin(self.cluster, self.keys, self.options, self.retry_policy, self.splay).await?;
                self.wait_for_turn().await;
                return Ok(Burst::default());
            }
            events => events.map_err(|error| watch_ended(&self.watch, &error))?,
        };
        self.wait_for_turn().await;
        let mut burst = Burst::default();
        let end = Instant::now() + BURST_TIME_MAX;
        loop {
            burst.input.extend(events.iter().map(|event| to_json(event) + "\n"));
            burst.last = events.pop();
            burst.revisions += 1;
            if burst.revisions == revisions_max
                || burst.input.len() >= BURST_BYTES_MAX
                || Instant::now() >= end
            {
                return Ok(burst);
            }
            match timeout_at(end.min(Instant::now() + QUIET_TIME), self.watch.next()).await {
                Ok(Ok(more)) => events = more,
                // An error that lasts is reported after this run.
                _ => return Ok(burst),
            }
        }
    }

    async fn wait_for_turn(&self) {
        sleep(self.splay.mul_f64(fastrand::f64())).await;
    }

    /// A long outage, a restore or a new cluster ends the history of a watch. Whoever names its first revision wants every change, or an error.
    fn may_start_over(&self, error: &RequestError) -> bool {
        self.retry_policy.outlasts_outages
            && self.options.since.is_none()
            && matches!(error.code(), Some("compacted" | "future_revision"))
    }
}

pub fn watch_ended(watch: &Watch, error: &RequestError) -> Failure {
    let revision = watch.revision();
    let message = format!("the watch ended after revision {revision}: {}", Failure::from(error.clone()));
    let resume = format!("To go on without missing a change, give --since {revision}");
    Failure::Other(with_advice(message, is_outage(error).then_some(&resume)))
}
