//! A connection to one member of the source.
//!
//! Invariant: a call fails once its connection is silent, and every revision that it returns is one of the expected cluster.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::FuturesUnordered;
use futures::StreamExt;
use tokio::time::{sleep, timeout};
use vaultdb_kv::follow::{Credentials, Source};
use vaultdb_kv::Revision;

use super::failure::Failure;
use crate::source::interface::{Connector, SourceClient, SourceError, SourceHead};

/// For small requests. Longer than an election of etcd with its defaults.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A call ends after this time even if its connection is busy with others.
pub(super) const BUSY_TIME_MAX: Duration = Duration::from_secs(600);
/// After this time the next member is tried, too (RFC 8305, §5).
const DIAL_DELAY: Duration = Duration::from_millis(250);

pub(super) struct Connection {
    pub url: String,
    pub client: Arc<dyn SourceClient>,
    /// From when it was opened, or from when a copy begins.
    pub first_head: SourceHead,
}

impl Connection {
    /// To whichever cluster answers.
    pub async fn open(
        connector: &dyn Connector,
        url: &str,
        credentials: &Credentials,
    ) -> Result<Self, Failure> {
        let client = limited(url, CALL_TIMEOUT, connector.connect(url, credentials)).await?;
        let first_head = limited(url, CALL_TIMEOUT, client.head()).await?;
        Ok(Self { url: url.to_owned(), client, first_head })
    }

    /// To the first member of `source` that answers. With each `turn`, another one is tried first.
    pub async fn dial(connector: &dyn Connector, source: &Source, turn: usize) -> Result<Self, Failure> {
        let attempt = |(index, url): (usize, &String)| {
            let (url, place) = (url.clone(), (index + turn) % source.urls.len());
            async move {
                sleep(DIAL_DELAY * place as u32).await;
                let connection = Self::open(connector, &url, &source.credentials).await;
                let checked = |it: Self| it.check_cluster(&it.first_head, source.cluster_id).map(|()| it);
                connection.and_then(checked).map_err(|failure| (index, failure))
            }
        };
        let mut attempts: FuturesUnordered<_> = source.urls.iter().enumerate().map(attempt).collect();
        let mut failures = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(connection) => return Ok(connection),
                Err(failure) => failures.push(failure),
            }
        }
        // The same failure each time, because each new one is an event.
        let most_telling = failures.into_iter().min_by_key(|(index, failure)| match failure {
            Failure::Incompatible(_) => (0, *index),
            Failure::Refused(_) => (1, *index),
            _ => (2, *index),
        });
        Err(most_telling.expect("a source has a URL").1)
    }

    pub async fn head(&self) -> Result<SourceHead, Failure> {
        self.head_within(CALL_TIMEOUT).await
    }

    pub async fn head_within(&self, limit: Duration) -> Result<SourceHead, Failure> {
        let head = self.call(limit, self.client.head()).await?;
        self.check_cluster(&head, self.first_head.cluster_id).map(|()| head)
    }

    /// Fails if the connection receives nothing for the time `limit`. On a slow link, a response may wait behind megabytes of events.
    pub async fn call<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, SourceError>>,
    ) -> Result<T, Failure> {
        let (mut call, began) = (pin!(call), Instant::now());
        loop {
            let received_bytes = self.client.received_bytes();
            let outcome = limited(&self.url, limit, &mut call).await;
            let is_busy = self.client.received_bytes() > received_bytes && began.elapsed() < BUSY_TIME_MAX;
            if !(is_busy && matches!(outcome, Err(Failure::Silent(_)))) {
                return outcome;
            }
        }
    }

    fn check_cluster(&self, head: &SourceHead, expected: u64) -> Result<(), Failure> {
        match head.cluster_id == expected {
            true => Ok(()),
            false => Err(Failure::Incompatible(format!(
                "{} belongs to cluster {:x}, but the source is cluster {expected:x}: run `vaultdb follow start` with \
                 the URLs of the source, or follow the other one with a new cluster",
                self.url, head.cluster_id
            ))),
        }
    }
}

/// `position` is a revision that the source had before it was asked for `head`.
pub(super) fn check_not_behind(head: &SourceHead, position: Revision) -> Result<(), Failure> {
    match head.revision >= position {
        true => Ok(()),
        false => {
            Err(Failure::restored(&format!("its revision went back from {position} to {}", head.revision)))
        }
    }
}

async fn limited<T>(
    url: &str,
    limit: Duration,
    call: impl Future<Output = Result<T, SourceError>>,
) -> Result<T, Failure> {
    match timeout(limit, call).await {
        Ok(answer) => answer.map_err(|error| Failure::of_source(url, &error)),
        Err(_) => Err(Failure::Silent(format!("{url}: no response within {} s", limit.as_secs()))),
    }
}
