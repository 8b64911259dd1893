//! Reads all changes of the source from a revision on.

use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::{channel, Sender};
use futures::stream::{iter, once, try_unfold, StreamExt, TryStreamExt};
use tokio::time::timeout;
use vaultdb_actors::follow::{SourceError, SourceStream, WatchPart};
use vaultdb_kv::Revision;

use super::connection::Connection;
use super::errors;
use super::messages::Messages;
use super::records::{event, unsigned, ALL_KEYS};
use crate::method::Method;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};

/// After this silence a VaultDB is asked for its progress, because it has revisions without events.
const SILENCE: Duration = Duration::from_millis(200);

pub(super) fn read(
    connection: Arc<Connection>,
    revision: Revision,
    is_vaultdb: bool,
) -> SourceStream<WatchPart> {
    let parts = |watch: Watch| {
        try_unfold(watch, |mut watch| async move { Ok::<_, SourceError>(Some((watch.next().await?, watch))) })
    };
    once(Watch::open(connection, revision, is_vaultdb)).map_ok(parts).try_flatten().boxed()
}

struct Watch {
    /// Stays open for as long as the watch.
    _connection: Arc<Connection>,
    requests: Sender<WatchRequest>,
    messages: Messages,
    /// The fields of the current message that came in its earlier parts.
    message: WatchResponse,
    is_vaultdb: bool,
}

impl Watch {
    async fn open(
        connection: Arc<Connection>,
        revision: Revision,
        is_vaultdb: bool,
    ) -> Result<Self, SourceError> {
        let create = WatchCreateRequest {
            key: ALL_KEYS,
            range_end: ALL_KEYS,
            // 0 would mean "from now on".
            start_revision: revision.max(1).cast_signed(),
            // etcd measures a fragment again for each event that it adds: many seconds for one large delete.
            fragment: is_vaultdb,
            ..WatchCreateRequest::default()
        };
        let (requests, later) = channel(0);
        let all = iter([request(RequestUnion::CreateRequest(create))]).chain(later);
        let messages = connection.open_stream(Method::Watch, all.boxed()).await?;
        Ok(Self {
            _connection: connection,
            requests,
            messages,
            message: WatchResponse::default(),
            is_vaultdb,
        })
    }

    async fn next(&mut self) -> Result<WatchPart, SourceError> {
        loop {
            self.wait().await?;
            let is_complete = self.messages.read_part(&mut self.message).await?;
            let events = std::mem::take(&mut self.message.events);
            let is_fragment = !is_complete || self.message.fragment;
            let complete = is_complete.then(|| std::mem::take(&mut self.message));
            if !events.is_empty() {
                let events = events.into_iter().map(event).collect::<Result<_, _>>()?;
                return Ok(WatchPart::Events { events, is_fragment });
            }
            match complete {
                Some(WatchResponse { compact_revision: 1.., .. }) => return Err(SourceError::Compacted),
                Some(WatchResponse { canceled: true, cancel_reason, .. }) => {
                    return Err(errors::of_text(&format!("the source has ended the watch: {cancel_reason}")))
                }
                Some(WatchResponse { created: false, header: Some(header), .. }) => {
                    return Ok(WatchPart::Progress(unsigned(header.revision)?))
                }
                _ => {}
            }
        }
    }

    /// Asks once: each request is answered, or ends the stream.
    async fn wait(&mut self) -> Result<(), SourceError> {
        if self.is_vaultdb {
            if let Ok(arrived) = timeout(SILENCE, self.messages.wait()).await {
                return arrived;
            }
            // It fails if the last request is still queued, or if the stream has ended, which the answer shows.
            let _ = self.requests.try_send(request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
        }
        self.messages.wait().await
    }
}

fn request(kind: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(kind) }
}
