//! Verifies all data at rest in the background, slowly and on the blocking pool.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use vaultdb_kv::{unix_ms, DiskBudget};
use vaultdb_storage::log::{durably, LogStore};
use vaultdb_storage::{DamageKind, StateMachine, StorageError};

use super::journal::Journal;
use crate::api::{DataPart, IntegrityStatus, Repair};
use crate::context::Context;
use crate::identity::{Identity, IdentityError};
use crate::log_entry::LogPayload;
use crate::options::ScrubOptions;
use crate::snapshot::rate_limit::RateLimit;
use crate::tasks::spawn_blocking;

/// The longest wait before the first verification.
const FIRST_SCRUB_MS_MAX: u64 = 60_000;
/// How long a node with a damaged log waits for the commit of its last entries, in steps of [`STOP_CHECK`].
const COMMIT_CHECKS_MAX: u32 = 40;
/// A waiting verification checks at this interval whether the node is stopping.
const STOP_CHECK: Duration = Duration::from_millis(50);
/// A verification may make up for this much lost time, such as a wait for a lock, by reading faster.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// The condition of this node's data, except for a corruption that the store knows.
#[derive(Debug, Default)]
pub struct Integrity(Mutex<IntegrityStatus>);

impl Integrity {
    pub fn new(data_dir: Option<&Path>) -> Self {
        let last_repair = data_dir.and_then(|dir| Journal::load(dir).ok()?.repairs.pop());
        Self(Mutex::new(IntegrityStatus { last_repair, ..IntegrityStatus::default() }))
    }

    pub fn status(&self, store: &StateMachine) -> IntegrityStatus {
        let mut status = self.0.lock().clone();
        status.corruption = store.damage().map(|damage| damage.reason);
        if let Some((reason, at_ms)) = store.rebuilt_snapshot() {
            status.errors += 1;
            status.last_repair =
                Some(Repair { part: DataPart::Snapshot, source: Repair::OWN_STATE.into(), reason, at_ms });
        }
        status.errors += u64::from(status.corruption.is_some());
        status
    }

    /// Notes that the node is being rebuilt. `reason` describes the corruption.
    pub fn begin_rebuild(&self, reason: String) {
        let mut status = self.0.lock();
        status.errors += 1;
        status.rebuilding = Some(reason);
    }

    pub fn end_rebuild(&self) {
        self.0.lock().rebuilding = None;
    }
}

pub struct Scrubber {
    pub context: Arc<Context>,
    pub log: Arc<dyn LogStore<LogPayload>>,
    /// This is `None` if everything is in memory.
    pub data_dir: Option<PathBuf>,
    pub integrity: Arc<Integrity>,
    pub disk: Arc<DiskBudget>,
}

impl Scrubber {
    pub async fn run(self, options: ScrubOptions) {
        let scrubber = Arc::new(self);
        let integrity = &scrubber.integrity;
        let mut wait_ms = scrubber.staggered(options.interval_ms.min(FIRST_SCRUB_MS_MAX));
        let mut is_first = true;
        while wait_ms > 0 {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            let plan = scrubber.disk.plan();
            let mut pace = Pace {
                integrity: integrity.clone(),
                stopped: scrubber.context.fatal.subscribe(),
                limit: RateLimit::new(options.bytes_per_second_max, CREDIT_MAX),
                room_bytes_min: plan.room_bytes - plan.scrub_bytes,
                disk: scrubber.disk.clone(),
            };
            let running = scrubber.clone();
            match spawn_blocking(move || running.verify_all(&mut pace)).await {
                Ok(Ok(true)) => {
                    let mut status = integrity.0.lock();
                    status.last_scrub_ms = Some(unix_ms());
                    status.failed_scrub = None;
                }
                Ok(Ok(false) | Err(StorageError::AwaitingSnapshot)) => {
                    wait_ms = options.interval_ms.min(FIRST_SCRUB_MS_MAX);
                    continue;
                }
                // The store reports the corruption.
                Ok(Err(_)) if scrubber.context.store.damage().is_some() => return,
                Ok(Err(e)) => {
                    log::warn!("cannot verify all stored data: {e}");
                    let mut status = integrity.0.lock();
                    status.errors += 1;
                    status.failed_scrub = Some(e.to_string());
                    wait_ms = options.interval_ms.min(FIRST_SCRUB_MS_MAX);
                    continue;
                }
                Err(e) => log::warn!("data verification was aborted: {e}"),
            }
            // One staggered interval shifts the members against each other. The later ones keep that distance.
            wait_ms = if is_first { scrubber.staggered(options.interval_ms) } else { options.interval_ms };
            is_first = false;
        }
    }

    /// Shortens a wait by up to half, and differently on each member. So they neither load their disks nor stop for repairs together.
    fn staggered(&self, wait_ms: u64) -> u64 {
        let ids: Vec<_> = self.context.membership().nodes().map(|(id, _)| *id).collect();
        let before = ids.iter().filter(|id| **id < self.context.me.id).count();
        wait_ms - wait_ms / 2 * before as u64 / ids.len().max(1) as u64
    }

    /// Verifies the identity, the log and the store. Returns `false` if it was interrupted.
    fn verify_all(&self, pace: &mut Pace) -> Result<bool, StorageError> {
        let store = &self.context.store;
        let scrubbed = self.verify_identity().and_then(|()| self.verify_log(pace));
        if let Some(damage) = scrubbed.as_ref().err().filter(|error| error.is_damage()) {
            store.report_damage(DamageKind::Files, damage.to_string());
        }
        Ok(scrubbed? && store.scrub(&mut |bytes| pace.read(bytes))?)
    }

    /// Verifies the log. What a damaged log has lost is still in memory. It is saved to a new segment and to the state, so that the next
    /// start needs no other node.
    fn verify_log(&self, pace: &mut Pace) -> Result<bool, StorageError> {
        let scrubbed = self.log.scrub(&mut |bytes| pace.read(bytes));
        if scrubbed.as_ref().is_err_and(StorageError::is_damage)
            && durably(|done| self.log.close_segment(done)).is_ok()
        {
            let store = &self.context.store;
            let last = self.log.bounds().last;
            for _ in (0..COMMIT_CHECKS_MAX).take_while(|_| store.applied().log_id < last) {
                std::thread::sleep(STOP_CHECK);
            }
            // If the flush fails, the next start fetches the state.
            let _ = store.flush();
        }
        scrubbed
    }

    fn verify_identity(&self) -> Result<(), StorageError> {
        let Some(dir) = &self.data_dir else { return Ok(()) };
        let me = &self.context.me;
        let corrupt = |reason: String| Err(StorageError::Corrupt { what: "identity.json".into(), reason });
        let found = match Identity::load(dir, &me.name) {
            Ok(found) => found.and_then(|found| found.member(me.addr.clone())),
            Err(IdentityError::Storage(error)) => return Err(error),
            Err(e) => return corrupt(e.to_string()),
        };
        match found.as_ref() == Some(me) {
            true => Ok(()),
            false => corrupt(format!("unexpected content: {found:?}")),
        }
    }
}

/// Keeps a verification within its rate, and counts what it reads.
struct Pace {
    integrity: Arc<Integrity>,
    stopped: watch::Receiver<Option<String>>,
    limit: RateLimit,
    /// A verification keeps the files that it reads, also after the store has replaced them. With this little room, it starts over later.
    room_bytes_min: u64,
    disk: Arc<DiskBudget>,
}

impl Pace {
    /// Counts a read, and waits until the next one is allowed. Returns `false` once the node is stopping, or needs the disk space.
    fn read(&mut self, bytes: u64) -> bool {
        self.integrity.0.lock().scrubbed_bytes += bytes;
        let due = self.limit.reserve(bytes, Instant::now()).end;
        loop {
            let lacks_room = self.disk.plan().room_bytes <= self.room_bytes_min;
            if lacks_room || self.stopped.borrow().is_some() || self.stopped.has_changed().is_err() {
                return false;
            }
            let left = due.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            std::thread::sleep(left.min(STOP_CHECK));
        }
    }
}
