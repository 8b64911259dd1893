//! Sends a snapshot to a peer: the parts that it does not have yet, file by file, with a few chunks in flight.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{stream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::time::sleep_until;
use vaultdb_kv::failpoint;
use vaultdb_storage::{Snapshot, SnapshotMeta, StateMachine, Vote};

use super::rate_limit::RateLimit;
use super::transfers::{Progress, Transfer};
use crate::tasks::spawn_blocking;
use crate::transport::connection::{answer_within, CallError, PeerConnection};
use crate::transport::message::{
    Request, Response, SnapshotChunk, SNAPSHOT_CHUNKS_MAX, SNAPSHOT_CHUNK_BYTES,
};
use crate::write_latency::Stages;

/// How long one request may take. For the first one the peer checks what it already has, for the last one it opens and
/// installs the whole snapshot.
pub const STEP_MAX: Duration = Duration::from_secs(60);

/// How often a chunk that waits for the limit checks whether the transfer is late by now.
const TURN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// 8 MiB, so that the transfer goes on while the peer syncs. A peer that queues fewer leaves the rest in the connection.
const CHUNKS_IN_FLIGHT_MAX: usize = 4 * SNAPSHOT_CHUNKS_MAX;
/// A transfer runs for this long between two pauses. After a single chunk, a pause would only overlap with the peer's work.
const BURST: Duration = Duration::from_millis(10);

/// Shared by all transfers to peers. A transfer that is late exceeds it.
#[derive(Clone)]
pub enum SendLimit {
    Fixed(Arc<Mutex<RateLimit>>),
    /// Pauses only while writes suffer.
    Adaptive(Arc<Stages>),
}

impl SendLimit {
    /// Adaptive if the rate is 0.
    pub fn new(bytes_per_second_max: u64, stages: &Arc<Stages>) -> Self {
        match bytes_per_second_max {
            0 => Self::Adaptive(stages.clone()),
            rate => Self::Fixed(Arc::new(Mutex::new(RateLimit::new(rate, Duration::ZERO)))),
        }
    }

    /// When the next chunk may be sent. `burst_began` is the end of the transfer's last pause.
    pub(super) fn turn(&self, bytes: usize, burst_began: &mut Instant, now: Instant) -> Instant {
        match self {
            Self::Fixed(limit) => limit.lock().reserve(bytes as u64, now).start,
            Self::Adaptive(_) if now < *burst_began + BURST => now,
            Self::Adaptive(stages) => {
                // Any further time was spent waiting for the peer.
                stages.bulk.record_work(BURST, now);
                *burst_began = now + stages.bulk.delay(now);
                *burst_began
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkRange {
    pub file: usize,
    pub offset: u64,
    pub bytes: usize,
}

pub fn lost(reason: impl ToString) -> CallError {
    CallError::Lost(reason.to_string())
}

/// Must succeed before a snapshot leaves this node. It reads the files only the first time, and after a doubt.
pub async fn verify(store: Arc<StateMachine>, snapshot: Snapshot) -> Result<(), CallError> {
    spawn_blocking(move || store.verify_own_snapshot(&snapshot)).await.map_err(lost)?.map_err(lost)
}

/// Sends what the peer has not `received` yet. Returns the peer's vote once the peer has installed it. After an error, the
/// next attempt continues with what is missing.
pub async fn send(
    connection: &PeerConnection,
    snapshot: &Snapshot,
    received: Vec<u64>,
    limit: &SendLimit,
    transfer: &Transfer,
) -> Result<Vote, CallError> {
    let meta = snapshot.meta();
    transfer.resume(received.iter().fold(0, |sum, bytes| sum.saturating_add(*bytes)));
    let parts = (connection.clone(), snapshot.clone(), transfer.progress.clone());
    let limit = limit.clone();
    let mut burst_began = Instant::now();
    let calls = stream::iter(missing_chunks(meta, &received)).then(move |range| {
        let (connection, snapshot, progress) = parts.clone();
        let now = Instant::now();
        let turn = if progress.is_late() { now } else { limit.turn(range.bytes, &mut burst_began, now) };
        async move {
            wait_turn(turn, &progress).await;
            let chunk = read(snapshot, range).await?;
            // Queued here, so that the chunks keep their order.
            Ok((range, connection.call(Request::SnapshotChunk(chunk))))
        }
    });
    let answers = calls.map(|call: Result<_, CallError>| async move {
        let (range, call) = call?;
        match answer_within(STEP_MAX, call).await? {
            Response::Done => Ok(range.bytes as u64),
            other => {
                // The cause may be a damaged file on this node, so the files are verified before the next attempt.
                snapshot.doubt();
                Err(CallError::unexpected(other))
            }
        }
    });
    let mut answers = std::pin::pin!(answers.buffered(CHUNKS_IN_FLIGHT_MAX));
    while let Some(bytes) = answers.try_next().await? {
        transfer.advance(bytes);
        failpoint::reach("snapshot-piece-sent");
    }
    match answer_within(STEP_MAX, connection.call(Request::SnapshotEnd)).await? {
        Response::Snapshot(vote) => Ok(vote),
        other => Err(CallError::unexpected(other)),
    }
}

/// Ends early if the transfer becomes late.
async fn wait_turn(start: Instant, progress: &Progress) {
    while Instant::now() < start && !progress.is_late() {
        sleep_until(start.min(Instant::now() + TURN_CHECK_INTERVAL).into()).await;
    }
}

pub(super) fn missing_chunks(meta: &SnapshotMeta, received: &[u64]) -> Vec<ChunkRange> {
    let mut chunks = Vec::new();
    for (file, (described, from)) in meta.files.iter().zip(received).enumerate() {
        let mut offset = *from;
        while offset < described.bytes {
            let rest = usize::try_from(described.bytes - offset).unwrap_or(usize::MAX);
            let bytes = rest.min(SNAPSHOT_CHUNK_BYTES);
            chunks.push(ChunkRange { file, offset, bytes });
            offset += bytes as u64;
        }
    }
    chunks
}

pub async fn read(snapshot: Snapshot, range: ChunkRange) -> Result<SnapshotChunk, CallError> {
    let ChunkRange { file, offset, bytes } = range;
    let read = move || {
        let data =
            snapshot.read_chunk(file, offset, bytes).inspect_err(|_| snapshot.doubt()).map_err(lost)?;
        let crc32 = crc32fast::hash(&data);
        let data = if failpoint::is_on("snapshot-damaged") { flip_bit(&data) } else { data };
        Ok(SnapshotChunk { file: u32::try_from(file).map_err(lost)?, offset, data, crc32 })
    };
    spawn_blocking(read).await.map_err(lost)?
}

fn flip_bit(data: &Bytes) -> Bytes {
    let mut data = data.to_vec();
    if let Some(byte) = data.last_mut() {
        *byte ^= 1;
    }
    data.into()
}

#[cfg(test)]
mod tests {
    use vaultdb_storage::{AppliedState, SnapshotFile};

    use super::*;

    #[test]
    fn a_transfer_pauses_between_bursts_only_for_slow_writes_or_a_fixed_rate() {
        let (stages, start, second) = (Arc::new(Stages::new(None)), Instant::now(), Duration::from_secs(1));
        let (adaptive, fixed) = (SendLimit::new(0, &stages), SendLimit::new(1_000, &stages));
        let mut began = start;
        let mut pause =
            |limit: &SendLimit, after| limit.turn(1_000, &mut began, start + after) - (start + after);
        assert_eq!(pause(&adaptive, second), Duration::ZERO);
        stages.bulk.record_writes(second, start + second);
        assert_eq!(pause(&adaptive, 2 * second), BURST);
        assert_eq!(pause(&adaptive, 2 * second + BURST), Duration::ZERO, "the next burst");
        assert_eq!([(); 2].map(|()| pause(&fixed, 2 * second)), [Duration::ZERO, second]);
    }

    /// Each missing byte is sent once, and no other.
    #[test]
    fn chunks_cover_the_missing_bytes() {
        let chunk = SNAPSHOT_CHUNK_BYTES as u64;
        let sizes = [chunk * 2 + 1, 0, chunk, 7];
        let files = sizes.map(|bytes| SnapshotFile { name: format!("{bytes}"), bytes, crc32: 0 });
        let meta = SnapshotMeta { id: "s".into(), applied: AppliedState::default(), files: files.into() };
        let chunk_at = |file, offset, bytes| ChunkRange { file, offset, bytes };
        assert_eq!(
            missing_chunks(&meta, &[3, 0, chunk, 0]),
            [
                chunk_at(0, 3, SNAPSHOT_CHUNK_BYTES),
                chunk_at(0, chunk + 3, SNAPSHOT_CHUNK_BYTES - 2),
                chunk_at(3, 0, 7)
            ]
        );
        assert_eq!(missing_chunks(&meta, &sizes), []);
        // A peer that claims to have more gets nothing.
        assert_eq!(missing_chunks(&meta, &[u64::MAX; 4]), []);
    }
}
