//! Defines the components of a node and the health of each, which stays readable while the component itself hangs.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};
use vaultdb_kv::{unix_ms, Health};

use crate::runtime::hang_detection::Turn;
use crate::runtime::process_stats::{current_thread, SystemStats, ThreadStats};
use crate::status::Finding;

/// The components, in the order in which they are reported. Those with the same name are reported as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ComponentId {
    Supervisor,
    Raft,
    /// Reads from the storage engine.
    StoreReads,
    /// Applied writes on their way to the storage engine.
    StoreWrites,
    /// The `StoreActor` of one web worker.
    Store(u32),
    /// The `WatchActor` of one web worker.
    Watch(u32),
    Dispatcher,
    Health,
    /// The leader, the quorum and the peers.
    Cluster,
    /// Whether another cluster takes this node for its member.
    Identity,
    Wal,
    Process,
    Connections,
    /// Whether there is room for more leases.
    Leases,
    /// The cluster secret, the operator's certificate, and the keys for JWTs.
    Security,
    Clock,
    Integrity,
    Disk,
    /// The `FollowActor`.
    Follow,
    /// Whether a following cluster keeps up with its source.
    Source,
    /// The age of the continuous backup.
    Backup,
    /// The uploader of the continuous backup.
    BackupUploader,
    /// Whether the cluster follows the flags of this node.
    Settings,
}

impl ComponentId {
    /// Returns the name that appears in the status, in events and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            ComponentId::Supervisor => "supervisor",
            ComponentId::Raft => "raft",
            ComponentId::StoreReads | ComponentId::StoreWrites | ComponentId::Store(_) => "store",
            ComponentId::Watch(_) => "watch",
            ComponentId::Dispatcher => "dispatcher",
            ComponentId::Health => "health",
            ComponentId::Cluster => "cluster",
            ComponentId::Identity => "identity",
            ComponentId::Wal => "wal",
            ComponentId::Process => "process",
            ComponentId::Connections => "connections",
            ComponentId::Leases => "leases",
            ComponentId::Security => "security",
            ComponentId::Clock => "clock",
            ComponentId::Integrity => "integrity",
            ComponentId::Disk => "disk",
            ComponentId::Follow | ComponentId::Source => "follow",
            ComponentId::Backup | ComponentId::BackupUploader => "backup",
            ComponentId::Settings => "settings",
        }
    }
}

impl fmt::Display for ComponentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ComponentId::Store(worker) | ComponentId::Watch(worker) => {
                write!(f, "{} of worker {worker}", self.name())
            }
            other => f.write_str(other.name()),
        }
    }
}

/// The reason given for a component that was not started or checked yet.
pub(crate) const STARTING: &str = "the node is starting";

/// The health of a component, with a reason unless it is healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HealthState {
    pub health: Health,
    /// The reason must not contain a figure that changes all the time, because each change is recorded as an event.
    pub reason: Option<String>,
    pub findings: Vec<Finding>,
    pub activity: Activity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The component was not started or checked yet.
    Starting,
    Running,
    /// The node has quarantined its data, and takes those of its peers.
    Rebuilding,
}

impl HealthState {
    pub fn healthy() -> Self {
        Self { health: Health::Healthy, reason: None, findings: Vec::new(), activity: Activity::Running }
    }

    pub fn degraded(reason: impl Into<String>) -> Self {
        Self { health: Health::Degraded, reason: Some(reason.into()), ..Self::healthy() }
    }

    pub fn failed(reason: impl Into<String>) -> Self {
        Self { health: Health::Failed, reason: Some(reason.into()), ..Self::healthy() }
    }

    pub fn starting() -> Self {
        Self { activity: Activity::Starting, ..Self::failed(STARTING) }
    }

    /// Returns a healthy state if there are no reasons, and a degraded one otherwise.
    pub fn of_reasons(reasons: impl IntoIterator<Item = String>) -> Self {
        let joined = reasons.into_iter().reduce(|all, next| format!("{all}; {next}"));
        joined.map_or_else(Self::healthy, Self::degraded)
    }

    pub fn of_delay(delay: Duration, degraded: Duration, failed: Duration, what: &str) -> Self {
        if delay >= failed {
            Self::failed(format!("{what} for over {} ms", failed.as_millis()))
        } else if delay >= degraded {
            Self::degraded(format!("{what} for over {} ms", degraded.as_millis()))
        } else {
            Self::healthy()
        }
    }
}

/// Stands for a mailbox delay that was not measured yet.
const NOT_MEASURED: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct ComponentState {
    pub id: ComponentId,
    /// Counts the actors started for this component, so that a report about an earlier one can be ignored.
    generation: AtomicU64,
    restarts: AtomicU64,
    mailbox_delay_us: AtomicU64,
    /// The kernel's directory about the thread of the actor.
    thread: Mutex<Option<PathBuf>>,
    event_loop: Mutex<Option<RuntimeMetrics>>,
    /// The health, and the Unix time in milliseconds at which it last changed. A new reason alone does not count as a change.
    health: Mutex<(HealthState, u64)>,
}

impl ComponentState {
    pub fn new(id: ComponentId, health: HealthState) -> Arc<Self> {
        Arc::new(Self {
            id,
            generation: AtomicU64::new(0),
            restarts: AtomicU64::new(0),
            mailbox_delay_us: AtomicU64::new(NOT_MEASURED),
            thread: Mutex::default(),
            event_loop: Mutex::default(),
            health: Mutex::new((health, unix_ms())),
        })
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::AcqRel) + 1
    }

    pub fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Relaxed)
    }

    pub fn count_restart(&self) {
        self.restarts.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how long the last probe waited in the mailbox, or has been waiting.
    pub fn mailbox_delay(&self) -> Option<Duration> {
        let us = self.mailbox_delay_us.load(Ordering::Relaxed);
        (us != NOT_MEASURED).then(|| Duration::from_micros(us))
    }

    pub fn set_mailbox_delay(&self, delay: Duration) {
        let us = u64::try_from(delay.as_micros()).unwrap_or(NOT_MEASURED - 1);
        self.mailbox_delay_us.store(us, Ordering::Relaxed);
    }

    /// Records the current thread as that of the actor.
    pub fn set_thread(&self) {
        *self.thread.lock() = current_thread();
        *self.event_loop.lock() = Some(Handle::current().metrics());
    }

    /// Returns whether the thread of the actor waits for events. It is then in no handler, so it cannot hang.
    pub fn is_thread_idle(&self) -> bool {
        // tokio counts both when the thread parks and when it goes on, so an odd count means that it is parked.
        self.event_loop.lock().as_ref().is_some_and(|metrics| metrics.worker_park_unpark_count(0) % 2 == 1)
    }

    /// Returns the kernel's statistics of the actor's thread, and the current turn of its event loop.
    /// Returns `None` if the actor has no thread yet, or the kernel provides no statistics.
    pub fn thread_stats(&self, source: &dyn SystemStats) -> Option<(ThreadStats, Turn)> {
        let stats = source.thread(self.thread.lock().as_deref()?).ok()?;
        // tokio updates the busy duration only between two turns.
        Some((stats, Turn(self.event_loop.lock().as_ref()?.worker_total_busy_duration(0))))
    }

    pub fn health(&self) -> HealthState {
        self.health.lock().0.clone()
    }

    pub fn health_since_ms(&self) -> (HealthState, u64) {
        self.health.lock().clone()
    }

    /// Sets the health. Returns whether anything has changed.
    pub fn set_health(&self, new: HealthState) -> bool {
        let (health, since_ms) = &mut *self.health.lock();
        if *health == new {
            return false;
        }
        if health.health != new.health {
            *since_ms = unix_ms();
        }
        *health = new;
        true
    }
}
