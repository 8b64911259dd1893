//! Receives a snapshot from the leader, one at a time.
//!
//! Files are written on the blocking pool, so that a slow disk delays no heartbeat.

use std::sync::Arc;

use parking_lot::Mutex;
use vaultdb_kv::{failpoint, DiskBudget};
use vaultdb_storage::{is_disk_full, LogId, Snapshot, SnapshotReceiver, StateMachine, Vote};

use super::room::make_room;
use super::transfers::{Transfer, Transfers};
use crate::tasks::spawn_blocking;
use crate::transport::message::{SnapshotBegin, SnapshotChunk};
use crate::transport::peer_table::PeerTable;
use crate::transport::server::Caller;

pub struct SnapshotSink {
    store: Arc<StateMachine>,
    transfers: Arc<Transfers>,
    peers: Arc<PeerTable>,
    current: Mutex<Option<Receiving>>,
}

struct Receiving {
    connection: u64,
    leader: Vote,
    receiver: SnapshotReceiver,
    transfer: Transfer,
}

/// A complete snapshot that is not installed yet.
pub struct Received {
    pub leader: Vote,
    pub snapshot: Snapshot,
    pub transfer: Transfer,
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|e| e.to_string())?
}

impl SnapshotSink {
    pub fn new(store: Arc<StateMachine>, transfers: Arc<Transfers>, peers: Arc<PeerTable>) -> Self {
        Self { store, transfers, peers, current: Mutex::default() }
    }

    /// Begins a new reception. It replaces one in progress, whose connection must have broken or whose leader is
    /// outdated. Returns how many bytes of each file are already here. See [`make_room`] for the last two arguments.
    pub async fn begin(
        self: Arc<Self>,
        caller: Caller,
        begin: SnapshotBegin,
        disk: Arc<DiskBudget>,
        may_vacate_for: impl Fn() -> Option<u64> + Send + 'static,
    ) -> Result<Vec<u64>, String> {
        blocking(move || {
            let mut current = self.current.lock();
            if let Some(other) = current.as_ref().filter(|other| other.leader.term > begin.vote.term) {
                return Err(format!(
                    "the leader of term {} is already sending a snapshot",
                    other.leader.term
                ));
            }
            let applied = self.store.applied().log_id;
            let contradicts = |id: LogId| {
                id.term > begin.vote.term
                    || applied.is_some_and(|known| id > known && id.index <= known.index)
            };
            if begin.meta.applied.log_id.is_some_and(contradicts) {
                return Err("the snapshot is invalid for a leader of this term".into());
            }
            // Before the new receiver is made, which can then continue with the same files.
            drop(current.take());
            let receiver = match self.store.receive_snapshot(begin.meta.clone()) {
                // Even the description of the snapshot needs space.
                Err(error) if is_disk_full(&error) => {
                    make_room(&self.store, &disk, begin.meta.bytes(), &may_vacate_for)?;
                    self.store.receive_snapshot(begin.meta)
                }
                begun => begun,
            };
            let receiver = receiver.map_err(|e| e.to_string())?;
            let received = receiver.received();
            let received_bytes = received.iter().sum();
            make_room(&self.store, &disk, receiver.meta().bytes() - received_bytes, may_vacate_for)?;
            let transfer =
                self.transfers.begin_receive(caller.node, self.peers.name(caller.node), receiver.meta());
            transfer.resume(received_bytes);
            *current =
                Some(Receiving { connection: caller.connection, leader: begin.vote, receiver, transfer });
            failpoint::reach("snapshot-begun");
            Ok(received)
        })
        .await
    }

    pub async fn write(self: Arc<Self>, caller: Caller, chunk: SnapshotChunk) -> Result<(), String> {
        blocking(move || {
            let mut current = self.current.lock();
            let current = current.as_mut().filter(|current| current.connection == caller.connection);
            let receiving = current.ok_or("no snapshot transfer is in progress")?;
            let SnapshotChunk { file, offset, data, crc32 } = chunk;
            let written = receiving.receiver.write_chunk(file as usize, offset, &data, crc32);
            written.map_err(|e| e.to_string()).inspect_err(|reason| log::warn!("refused: {reason}"))?;
            receiving.transfer.advance(data.len() as u64);
            failpoint::reach("snapshot-piece-written");
            Ok(())
        })
        .await
    }

    /// Verifies the snapshot after its last chunk.
    pub async fn finish(self: Arc<Self>, caller: Caller) -> Result<Received, String> {
        let finished = blocking(move || {
            let receiving = self.take(caller.connection).ok_or("no snapshot transfer is in progress")?;
            let Receiving { leader, receiver, transfer, .. } = receiving;
            let snapshot = receiver.finish().map_err(|e| e.to_string())?;
            failpoint::reach("snapshot-received");
            Ok(Received { leader, snapshot, transfer })
        });
        finished.await.inspect_err(|reason| log::warn!("refused: {reason}"))
    }

    /// Ends the reception of a closed connection. The files stay for the next one. Blocks.
    pub fn abandon(&self, caller: Caller) {
        drop(self.take(caller.connection));
    }

    fn take(&self, connection: u64) -> Option<Receiving> {
        self.current.lock().take_if(|current| current.connection == connection)
    }
}
