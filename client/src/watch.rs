//! Follows the changes of keys. When a node fails, continues on another one after the last complete revision.

use std::time::Duration;

use tokio::time::{sleep_until, Instant};
use vaultdb_kv::Revision;

use crate::client::Download;
use crate::error::{ErrorKind, RequestError};
use crate::failover::{Failover, Served};
use crate::request::Request;
use crate::watch_stream::{Event, WatchStream};

/// A node reports progress every 3 seconds.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Least time between two connections.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Streams in a row that may break soon after they began, without any progress.
const BREAKS_MAX: usize = 10;

#[derive(Debug, Clone, Copy, Default)]
pub struct WatchOptions {
    /// Begins after this revision, for example that of a listing. `None`: after all acknowledged writes.
    pub since: Option<Revision>,
    /// Whether events have [`Event::before`].
    pub before: bool,
}

/// Yields every change once and in order, also across failures of nodes.
#[derive(Debug)]
pub struct Watch {
    nodes: Failover,
    request: Request,
    revision: Revision,
    /// The cluster has had this revision. Only a `since` can be beyond it.
    reached: Revision,
    stream: Option<Served<WatchStream>>,
    connected: Instant,
    breaks: usize,
}

impl Watch {
    pub(crate) async fn begin(
        nodes: &Failover,
        request: Request,
        options: WatchOptions,
    ) -> Result<Self, RequestError> {
        let request = request.query("before", options.before.to_string());
        let first = match options.since {
            Some(since) => request.clone().query("since", since.to_string()),
            None => request.clone(),
        };
        let (stream, reached) = connect(nodes, first).await?;
        let (nodes, revision) = (nodes.continuing(stream.cluster.clone()), options.since.unwrap_or(reached));
        Ok(Self {
            nodes,
            request,
            revision,
            reached,
            stream: Some(stream),
            connected: Instant::now(),
            breaks: 0,
        })
    }

    /// All changes up to this revision have been returned. A later watch continues with it as [`WatchOptions::since`].
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Waits for the next revision that changes a watched key, and returns its events. Dropping the future loses none.
    ///
    /// # Errors
    /// With the code `compacted`, changes were missed, or the cluster is a new one: list the keys and begin a new watch.
    /// If no node served the watch within the timeout, another call tries again.
    pub async fn next(&mut self) -> Result<Vec<Event>, RequestError> {
        loop {
            let Some(Served { answer: stream, endpoint, .. }) = &mut self.stream else {
                self.reconnect().await?;
                continue;
            };
            match stream.next().await {
                Ok((revision, events)) => {
                    self.reached = revision;
                    if std::mem::replace(&mut self.revision, revision) < revision {
                        self.breaks = 0;
                    }
                    if !events.is_empty() {
                        return Ok(events);
                    }
                }
                // If the cause is final, such as a compaction, the next connection is refused.
                Err(kind) => {
                    let error = self.nodes.leave(*endpoint, kind);
                    self.stream = None;
                    self.breaks = if self.connected.elapsed() < SILENCE_MAX { self.breaks + 1 } else { 0 };
                    if self.breaks >= BREAKS_MAX {
                        return Err(error);
                    }
                }
            }
        }
    }

    async fn reconnect(&mut self) -> Result<(), RequestError> {
        sleep_until(self.connected + RECONNECT_INTERVAL).await;
        let mut request = self.request.clone().query("since", self.revision.to_string());
        // A node waits for a `since` that is ahead of it, but refuses such an id: its cluster has lost that revision.
        if self.revision <= self.reached {
            request = request.header("last-event-id", self.revision.to_string());
        }
        let (stream, _) = connect(&self.nodes, request).await?;
        self.nodes = self.nodes.continuing(stream.cluster.clone());
        (self.stream, self.connected) = (Some(stream), Instant::now());
        Ok(())
    }
}

/// Also returns the node's revision, after which a watch without `since` begins.
async fn connect(
    nodes: &Failover,
    request: Request,
) -> Result<(Served<WatchStream>, Revision), RequestError> {
    let decode = |download: Download| match download.revision() {
        Some(current) => Ok((WatchStream::new(download.with_idle_timeout(SILENCE_MAX)), current)),
        None => Err(ErrorKind::Unexpected("it has no revision".into())),
    };
    let Served { answer: (answer, current), endpoint, cluster } = nodes.download(request, decode).await?;
    Ok((Served { answer, endpoint, cluster }, current))
}
