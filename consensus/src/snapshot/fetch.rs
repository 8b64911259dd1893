//! Lets a member fetch the state of any other one. Unlike a snapshot that is sent, this needs no leader, and no consensus at the receiver.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{stream, StreamExt};
use parking_lot::Mutex;
use tokio::time::{sleep, sleep_until, timeout};
use vaultdb_kv::{failpoint, NodeId};
use vaultdb_storage::{Snapshot, SnapshotMeta, StateMachine, StorageError};

use super::send::{lost, missing_chunks, read, verify, ChunkRange, SendLimit, STEP_MAX};
use crate::tasks::spawn_blocking;
use crate::transport::connection::{answer_within, CallError, PeerConnection};
use crate::transport::message::{
    Request, Response, SnapshotChunk, SNAPSHOT_CHUNKS_MAX, SNAPSHOT_CHUNK_BYTES,
};
use crate::transport::server::Caller;

/// The donor reads all its data before it offers them. It gets this long, provided that it answers pings meanwhile.
const OFFER_WAIT_MAX: Duration = Duration::from_secs(1_800);
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A transfer ends if no chunk arrives for this long, so that another donor gets its turn.
const CHUNK_WAIT_MAX: Duration = Duration::from_secs(20);

/// The snapshots that members are fetching from this node, at most one each.
pub struct Offers {
    store: Arc<StateMachine>,
    limit: SendLimit,
    open: Mutex<HashMap<NodeId, Offer>>,
}

struct Offer {
    connection: u64,
    snapshot: Snapshot,
    burst_began: Instant,
}

impl Offers {
    pub fn new(store: Arc<StateMachine>, limit: SendLimit) -> Self {
        Self { store, limit, open: Mutex::default() }
    }

    /// Builds and verifies a snapshot of all that is applied, and keeps it for as long as the caller's connection lasts.
    pub async fn open(&self, caller: Caller) -> Result<Box<SnapshotMeta>, CallError> {
        let store = self.store.clone();
        let connection = caller.connection;
        // The connection may end during the build.
        let offer = Offer { connection, snapshot: Snapshot::empty(), burst_began: Instant::now() };
        self.open.lock().insert(caller.node, offer);
        let build = move || {
            failpoint::stall("snapshot-offering");
            failpoint::delay("repair-slow");
            store.build_snapshot()
        };
        let snapshot = blocking(build).await?;
        // The caller may ask again because it has refused a file.
        snapshot.doubt();
        verify(self.store.clone(), snapshot.clone()).await?;
        self.with_offer(caller, |offer| offer.snapshot = snapshot.clone())?;
        Ok(snapshot.meta().clone().into())
    }

    pub async fn read(&self, caller: Caller, file: usize, offset: u64) -> Result<SnapshotChunk, CallError> {
        let snapshot = self.with_offer(caller, |offer| offer.snapshot.clone())?;
        let chunk = read(snapshot, ChunkRange { file, offset, bytes: SNAPSHOT_CHUNK_BYTES }).await?;
        let turn =
            |offer: &mut Offer| self.limit.turn(chunk.data.len(), &mut offer.burst_began, Instant::now());
        sleep_until(self.with_offer(caller, turn)?.into()).await;
        Ok(chunk)
    }

    pub fn close(&self, caller: Caller) {
        self.open.lock().retain(|_, offer| offer.connection != caller.connection);
    }

    fn with_offer<T>(&self, caller: Caller, action: impl FnOnce(&mut Offer) -> T) -> Result<T, CallError> {
        let mut open = self.open.lock();
        let offer = open.get_mut(&caller.node).filter(|offer| offer.connection == caller.connection);
        offer.map(action).ok_or_else(|| lost("no snapshot is offered on this connection"))
    }
}

pub async fn ask_for_offer(source: &PeerConnection) -> Result<SnapshotMeta, CallError> {
    let failed_ping = async {
        loop {
            sleep(PING_INTERVAL).await;
            answer_within(PING_INTERVAL, source.call(Request::Ping)).await?;
        }
    };
    let answer = tokio::select! {
        answer = answer_within(OFFER_WAIT_MAX, source.call(Request::GetSnapshot)) => answer,
        failed = failed_ping => failed,
    };
    match answer? {
        Response::SnapshotOffer(meta) => Ok(*meta),
        other => Err(CallError::unexpected(other)),
    }
}

/// Returns a verified snapshot that is not installed yet. After an error, the next attempt continues with what is missing.
pub async fn fetch_offer(
    source: &PeerConnection,
    store: Arc<StateMachine>,
    meta: SnapshotMeta,
) -> Result<Snapshot, CallError> {
    let mut receiver = blocking(move || store.receive_snapshot(meta)).await?;
    let ask = |ChunkRange { file, offset, .. }| {
        answer_within(STEP_MAX, source.call(Request::GetChunk { file, offset }))
    };
    let missing = missing_chunks(receiver.meta(), &receiver.received());
    let mut answers = stream::iter(missing).map(ask).buffered(SNAPSHOT_CHUNKS_MAX);
    let stalled = |_| lost(format!("no chunk within {CHUNK_WAIT_MAX:?}"));
    while let Some(answer) = timeout(CHUNK_WAIT_MAX, answers.next()).await.map_err(stalled)? {
        let SnapshotChunk { file, offset, data, crc32 } = match answer? {
            Response::Chunk(chunk) => chunk,
            other => return Err(CallError::unexpected(other)),
        };
        receiver =
            blocking(move || receiver.write_chunk(file as usize, offset, &data, crc32).map(|()| receiver))
                .await?;
        failpoint::reach("snapshot-piece-fetched");
    }
    blocking(move || receiver.finish()).await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, CallError> {
    spawn_blocking(work).await.map_err(lost)?.map_err(lost)
}
