//! Watches the former source for a while after a promotion, and reports the writes that still reach it.
//!
//! Only the node that promoted does this, from memory: the replicated state has dropped the source's credentials.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::StreamExt;
use tokio::time::{sleep, timeout_at};
use vaultdb_kv::follow::Source;
use vaultdb_kv::{Backoff, Key, Revision};

use super::connection::Connection;
use super::failure::{quoted, Failure};
use super::standby::Standby;
use crate::source::interface::{SourceError, SourceEvent, WatchPart};

/// From the promotion, and from each write that is found.
const WATCH_TIME: Duration = Duration::from_secs(3_600);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

struct Watcher<'a> {
    standby: &'a Standby,
    source: &'a Source,
    /// The revision of this cluster at the promotion.
    promoted: Revision,
    /// The last revision of the source that is dealt with.
    seen: Revision,
    ends: Instant,
}

/// `seen` is the last revision of the source that the promotion knew of.
pub(super) async fn watch(standby: &Standby, source: &Source, seen: Revision, promoted: Revision) {
    let mut watcher = Watcher { standby, source, promoted, seen, ends: Instant::now() + WATCH_TIME };
    let (turn, mut backoff) = (Cell::new(0), BACKOFF);
    while Instant::now() < watcher.ends {
        let ends = watcher.ends.into();
        let attempt = async { watcher.read(&standby.dial(source, &turn).await?).await };
        // Another cluster has taken its place, or the credentials are revoked.
        if let Ok(Err(Failure::Incompatible(_) | Failure::Refused(_))) = timeout_at(ends, attempt).await {
            return;
        }
        sleep(backoff.next_pause()).await;
    }
}

impl Watcher<'_> {
    async fn read(&mut self, connection: &Connection) -> Result<Infallible, Failure> {
        // A source that was restored uses revisions again.
        self.seen = self.seen.min(connection.first_head.revision);
        let mut parts = connection.client.watch(self.seen + 1);
        while let Some(part) = parts.next().await {
            match part {
                Ok(WatchPart::Events { events, is_fragment }) => {
                    let last = events.last().map(|event| event.revision - u64::from(is_fragment));
                    if let Some(SourceEvent { key, revision, .. }) = self.first_write(events).await? {
                        self.report(&format!("its revision {revision} changes the key {}", quoted(&key)));
                    }
                    self.seen = last.unwrap_or(self.seen);
                }
                Ok(WatchPart::Progress(_)) => {}
                Err(error) => {
                    if error == SourceError::Compacted {
                        self.report(&format!("it has compacted revisions after {}", self.seen));
                        self.seen = connection.head().await?.revision;
                    }
                    return Err(Failure::of_source(&connection.url, &error));
                }
            }
        }
        Err(Failure::Unavailable(format!("{}: the watch ended", connection.url)))
    }

    /// The source's leases expire, because their clients have moved. So a delete counts only if the key stays here.
    async fn first_write(&self, mut events: Vec<SourceEvent>) -> Result<Option<SourceEvent>, Failure> {
        if let Some(put) = events.iter().position(|event| event.after.is_some()) {
            return Ok(Some(events.swap_remove(put)));
        }
        let promoted = self.promoted;
        let first_lasting = self.standby.read(move |history| {
            for event in events {
                let Ok(key) = Key::new(event.key.clone()) else { continue };
                let ours = history.key_at(&key, history.span().current)?;
                if ours.is_some_and(|ours| ours.lease.is_none() && ours.revision <= promoted) {
                    return Ok(Some(event));
                }
            }
            Ok(None)
        });
        first_lasting.await
    }

    fn report(&mut self, sign: &str) {
        self.ends = Instant::now() + WATCH_TIME;
        let problem = format!(
            "the former source {} has changed since the promotion: {sign}. This cluster lacks those changes. Move the \
             writer to this cluster, and stop the source",
            self.source
        );
        if self.standby.state.source_contact.note_stray_write(&problem) {
            log::warn!("{problem}");
        }
    }
}
