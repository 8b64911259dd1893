//! The progress of snapshot transfers, which peers need one, and which snapshots are kept because an interrupted transfer may
//! continue.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaultdb_kv::NodeId;
use vaultdb_storage::{Snapshot, SnapshotMeta};

use crate::api::{TransferDirection, TransferTotals};

/// How long the snapshot of an interrupted transfer is offered again instead of a newer one. openraft tries a peer that
/// is alive at least twice a second.
const KEPT_MS_MAX: u64 = 60_000;
/// How long the log after a snapshot is kept once the peer has it: until openraft sends the peer these entries.
const LINGERS_MS: u64 = 2_000;
/// How long a snapshot keeps its files on a nearly full disk after a peer has needed them: until openraft tries the peer again.
const FILES_KEPT: Duration = Duration::from_secs(5);
/// The time between two log lines about the progress of one transfer.
const LOG_INTERVAL_MS: u64 = 10_000;

/// All transfers of this node, one for each peer and direction.
#[derive(Default)]
pub struct Transfers {
    active: Mutex<Vec<Arc<Progress>>>,
    /// The last snapshot sent to each peer, whether its transfer completed or was interrupted.
    sent: Mutex<Vec<Sent>>,
    totals: Mutex<TransferTotals>,
    /// The log is purged up to this index as soon as no append needs it.
    purge_upto: AtomicU64,
    /// The last time at which a snapshot could not be sent because it had no files.
    files_missed: Mutex<Option<Instant>>,
}

pub struct Progress {
    pub peer: NodeId,
    name: String,
    pub direction: TransferDirection,
    pub bytes_total: u64,
    snapshot_id: String,
    /// The index of the last entry in the snapshot.
    index: u64,
    bytes_done: AtomicU64,
    /// The bytes that an earlier transfer has sent.
    bytes_resumed: AtomicU64,
    /// The bytes that must be sent by now, whatever the rate limit is.
    bytes_due: AtomicU64,
    exceeds_limit: AtomicBool,
    began: Instant,
    /// The time of the last log line, counted from the beginning.
    logged_ms: AtomicU64,
}

struct Sent {
    peer: NodeId,
    index: u64,
    until: Instant,
    /// This is `None` if the transfer has completed.
    snapshot: Option<Snapshot>,
}

/// An active transfer. Dropping it before [`Transfer::complete`] interrupts it.
pub struct Transfer {
    all: Arc<Transfers>,
    pub progress: Arc<Progress>,
    /// The snapshot, if this node is the sender.
    snapshot: Option<Snapshot>,
    is_complete: bool,
}

impl Progress {
    pub fn bytes_done(&self) -> u64 {
        self.bytes_done.load(Ordering::Relaxed)
    }

    /// Returns whether to ignore the rate limit, because the log after the snapshot would be purged before the transfer ends.
    pub fn is_late(&self) -> bool {
        let is_late = self.bytes_done() < self.bytes_due.load(Ordering::Relaxed);
        if is_late && !self.exceeds_limit.swap(true, Ordering::Relaxed) {
            log::warn!("{} {}: going at full speed to keep up with the log", self.verb(), self.name);
        }
        is_late
    }

    fn verb(&self) -> &'static str {
        match self.direction {
            TransferDirection::Send => "sending to",
            TransferDirection::Receive => "receiving from",
        }
    }
}

fn index_of(meta: &SnapshotMeta) -> u64 {
    meta.applied.log_id.map_or(0, |id| id.index)
}

impl Transfers {
    pub fn begin_send(self: &Arc<Self>, peer: NodeId, name: String, snapshot: &Snapshot) -> Transfer {
        let mut transfer = self.begin(peer, name, TransferDirection::Send, snapshot.meta());
        transfer.snapshot = Some(snapshot.clone());
        transfer
    }

    pub fn begin_receive(self: &Arc<Self>, peer: NodeId, name: String, meta: &SnapshotMeta) -> Transfer {
        self.begin(peer, name, TransferDirection::Receive, meta)
    }

    fn begin(
        self: &Arc<Self>,
        peer: NodeId,
        name: String,
        direction: TransferDirection,
        meta: &SnapshotMeta,
    ) -> Transfer {
        let progress = Arc::new(Progress {
            peer,
            name,
            direction,
            bytes_total: meta.bytes(),
            snapshot_id: meta.id.clone(),
            index: index_of(meta),
            bytes_done: AtomicU64::new(0),
            bytes_resumed: AtomicU64::new(0),
            bytes_due: AtomicU64::new(0),
            exceeds_limit: AtomicBool::new(false),
            began: Instant::now(),
            logged_ms: AtomicU64::new(0),
        });
        self.active.lock().push(progress.clone());
        Transfer { all: self.clone(), progress, snapshot: None, is_complete: false }
    }

    pub fn note_missing_files(&self) {
        *self.files_missed.lock() = Some(Instant::now());
    }

    /// Returns whether a peer waits for a snapshot with files. It must then have them, however full the disk is.
    pub fn need_files(&self) -> bool {
        self.files_missed.lock().is_some_and(|at| at.elapsed() < FILES_KEPT)
    }

    pub fn active(&self) -> Vec<Arc<Progress>> {
        self.active.lock().clone()
    }

    pub fn totals(&self) -> TransferTotals {
        *self.totals.lock()
    }

    /// Returns the newest snapshot whose transfer was interrupted and may continue. For that, the log, which is purged up to `purged`, must
    /// still have every entry after the snapshot.
    pub fn interrupted(&self, purged: u64) -> Option<Snapshot> {
        let sent = self.recently_sent();
        let usable = sent.iter().filter(|sent| sent.index >= purged && sent.snapshot.is_some());
        usable.max_by_key(|sent| sent.index).and_then(|sent| sent.snapshot.clone())
    }

    /// Releases the files of interrupted transfers, which then begin anew.
    pub fn forget_interrupted(&self) {
        let is_complete = |sent: &Sent| sent.snapshot.is_none();
        self.sent.lock().retain(is_complete);
    }

    /// Returns the indexes of the snapshots whose receivers will soon need the log entries after them.
    pub fn awaited(&self) -> Vec<u64> {
        let mut indexes: Vec<u64> = self.recently_sent().iter().map(|sent| sent.index).collect();
        let active = self.active.lock();
        let sends = active.iter().filter(|progress| progress.direction == TransferDirection::Send);
        indexes.extend(sends.map(|progress| progress.index));
        indexes
    }

    /// Tells the streams to peers that the log is about to be purged. openraft postpones that while a stream may still need
    /// an entry, however slow the peer is.
    pub fn announce_purge(&self, upto: u64) {
        self.purge_upto.fetch_max(upto, Ordering::Relaxed);
    }

    /// Returns whether a peer with the log up to `last` needs entries that are about to be purged.
    pub fn needs_snapshot(&self, last: u64) -> bool {
        last < self.purge_upto.load(Ordering::Relaxed)
    }

    /// Makes each transfer progress at least as fast as the log uses up `log_bytes_max` after the snapshot. `log_bytes` returns how much of
    /// that is used after an index.
    pub fn keep_pace(&self, log_bytes: impl Fn(u64) -> u64, log_bytes_max: u64) {
        for progress in self.active() {
            let due = u128::from(progress.bytes_total) * u128::from(log_bytes(progress.index));
            let due = u64::try_from(due / u128::from(log_bytes_max.max(1))).unwrap_or(u64::MAX);
            progress.bytes_due.store(due, Ordering::Relaxed);
        }
    }

    fn recently_sent(&self) -> parking_lot::MutexGuard<'_, Vec<Sent>> {
        let mut sent = self.sent.lock();
        let now = Instant::now();
        sent.retain(|sent| now < sent.until);
        sent
    }

    fn remember(&self, peer: NodeId, index: u64, snapshot: Option<Snapshot>) {
        let ms = if snapshot.is_some() { KEPT_MS_MAX } else { LINGERS_MS };
        let mut sent = self.recently_sent();
        sent.retain(|sent| sent.peer != peer);
        sent.push(Sent { peer, index, until: Instant::now() + Duration::from_millis(ms), snapshot });
    }
}

impl Transfer {
    /// Notes that the receiver has these bytes from an earlier transfer.
    pub fn resume(&self, bytes: u64) {
        let Progress { name, bytes_total, snapshot_id, .. } = &*self.progress;
        self.progress.bytes_done.store(bytes, Ordering::Relaxed);
        self.progress.bytes_resumed.store(bytes, Ordering::Relaxed);
        let verb = self.progress.verb();
        log::info!("{verb} {name}: snapshot {snapshot_id}, {bytes_total} bytes, {bytes} already there");
    }

    pub fn advance(&self, bytes: u64) {
        let progress = &*self.progress;
        let done = progress.bytes_done.fetch_add(bytes, Ordering::Relaxed) + bytes;
        match progress.direction {
            TransferDirection::Send => self.all.totals.lock().sent_bytes += bytes,
            TransferDirection::Receive => self.all.totals.lock().received_bytes += bytes,
        }
        let now_ms = u64::try_from(progress.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        if now_ms >= progress.logged_ms.load(Ordering::Relaxed) + LOG_INTERVAL_MS {
            progress.logged_ms.store(now_ms, Ordering::Relaxed);
            let percent = u128::from(done) * 100 / u128::from(progress.bytes_total.max(1));
            log::info!("{} {}: {percent} %, {}", progress.verb(), progress.name, self.rate());
        }
    }

    /// Ends a transfer that the receiver does not take, so that the next attempt offers the newest snapshot.
    pub fn give_up(mut self) {
        self.snapshot = None;
        self.all.sent.lock().retain(|sent| sent.peer != self.progress.peer);
    }

    /// Notes that the receiver has installed the snapshot.
    pub fn complete(mut self) {
        self.is_complete = true;
        let Progress { peer, name, snapshot_id, index, direction, .. } = &*self.progress;
        let rate = self.rate();
        match direction {
            TransferDirection::Send => {
                self.all.remember(*peer, *index, None);
                log::info!("{name} installed snapshot {snapshot_id}, {rate}");
            }
            TransferDirection::Receive => {
                self.all.totals.lock().installed += 1;
                log::info!("installed snapshot {snapshot_id} from {name}, {rate}");
            }
        }
    }

    fn rate(&self) -> String {
        let moved = self.progress.bytes_done() - self.progress.bytes_resumed.load(Ordering::Relaxed);
        let took = self.progress.began.elapsed();
        let mib_per_second = moved as f64 / took.as_secs_f64().max(0.001) / f64::from(1 << 20);
        format!("{moved} bytes in {:.1} s, {mib_per_second:.1} MiB/s", took.as_secs_f64())
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.all.active.lock().retain(|other| !Arc::ptr_eq(other, &self.progress));
        if self.is_complete {
            return;
        }
        let Progress { peer, name, index, bytes_total, .. } = &*self.progress;
        let done = self.progress.bytes_done();
        if done > 0 {
            log::warn!("{} {name}: stopped at {done} of {bytes_total} bytes", self.progress.verb());
        }
        if let Some(snapshot) = self.snapshot.take() {
            self.all.remember(*peer, *index, Some(snapshot));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use vaultdb_kv::{Command, Key};
    use vaultdb_storage::{LogId, Op, StateMachine, StoreOptions};

    use super::*;

    fn snapshot(store: &StateMachine, index: u64) -> Snapshot {
        let command = Command::Delete { key: Key::new("k").unwrap() };
        store.apply(&[(LogId { term: 1, index }, Op::Command(Arc::new(command)))]).unwrap();
        store.build_snapshot().unwrap()
    }

    /// An interrupted transfer may continue as long as the log reaches back to its snapshot. A completed one is not
    /// offered again, but the log after it is kept for a moment.
    #[test]
    fn interrupted_transfers_continue() {
        let store = StateMachine::in_memory(StoreOptions::default());
        let transfers = Arc::new(Transfers::default());
        let (first, second) = (snapshot(&store, 5), snapshot(&store, 9));
        let (one, two) =
            (transfers.begin_send(1, "a".into(), &first), transfers.begin_send(2, "b".into(), &second));
        two.resume(10);
        two.advance(5);
        assert_eq!(transfers.active().iter().map(|p| p.bytes_done()).collect::<Vec<_>>(), [0, 15]);
        assert!(transfers.interrupted(0).is_none());
        assert_eq!(transfers.awaited(), [5, 9]);
        drop(one);
        two.complete();
        assert_eq!(transfers.active().len(), 0);
        assert_eq!(transfers.interrupted(5).unwrap().meta(), first.meta());
        assert!(transfers.interrupted(6).is_none(), "entry 6 is gone");
        let mut awaited = transfers.awaited();
        awaited.sort_unstable();
        assert_eq!(awaited, [5, 9]);
        transfers.begin_send(1, "a".into(), &first).complete();
        assert!(transfers.interrupted(5).is_none());
        assert_eq!(transfers.totals().sent_bytes, 5);

        drop(transfers.begin_send(1, "a".into(), &first));
        transfers.forget_interrupted();
        assert!(transfers.interrupted(5).is_none());
        assert_eq!(transfers.awaited(), [9], "the completed transfer still needs the log");
    }

    /// With half of the log used up, half of the snapshot must have been sent.
    #[test]
    fn transfers_keep_pace_with_the_log() {
        let store = StateMachine::in_memory(StoreOptions::default());
        let transfers = Arc::new(Transfers::default());
        let snapshot = snapshot(&store, 5);
        let transfer = transfers.begin_send(1, "a".into(), &snapshot);
        transfers.keep_pace(|index| (index - 5) * 100, 100);
        assert!(!transfer.progress.is_late(), "the log has not grown");
        transfers.keep_pace(|index| index * 10, 100);
        assert!(transfer.progress.is_late());
        transfer.advance(snapshot.bytes() / 2);
        assert!(!transfer.progress.is_late());
    }
}
