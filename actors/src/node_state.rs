//! Holds the state of the node, which stays readable even while an actor hangs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use tokio::sync::{watch, Semaphore};
use tokio::time::timeout_at;
use vaultdb_consensus::Consensus;
use vaultdb_kv::settings::{ArchiveState, Setting};
use vaultdb_kv::{Consistency, Health, ReadError};
use vaultdb_storage::StateMachine;

use crate::acknowledged::Acknowledged;
use crate::cluster_settings::SettingStatus;
use crate::connection_limit::{ConnectionLimit, ConnectionUsage};
use crate::events::EventRing;
use crate::fairness::stopwatch::{self, Phase, Timer};
use crate::fairness::FairSemaphore;
use crate::fault_board::FaultBoard;
use crate::options::Options;
use crate::passwords::Passwords;
use crate::replica::Replica;
use crate::runtime::component::{Activity, ComponentId, ComponentState, HealthState};
use crate::runtime::lifecycle::Component;
use crate::session_expiry::SessionUses;
use crate::source::barrier::Barrier;
use crate::source::contact::Contact;
use crate::source::status::FollowStatus;
use crate::status::{ComponentHealth, EventKind, HealthReport, NodeInfo};
use crate::store::listings::Listings;

/// The limit for requests with an unknown access token that wait for the leader at once.
const TOKEN_LOOKUPS_MAX: usize = 1_024;
/// The limit for backups that run as pipelines on one node: one for the archive, and one for an operator.
const BACKUP_PIPELINES_MAX: usize = 2;
/// The limit for reads of the history that run on the blocking pool at once.
const HISTORY_READS_MAX: usize = 16;
/// The longest wait for the history of a new cluster, which begins when all its initial voters run.
const HISTORY_WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) struct NodeState {
    pub info: NodeInfo,
    pub options: Options,
    started: Instant,
    /// This is set once, when consensus has started.
    barrier: OnceLock<Barrier>,
    actors: RwLock<Vec<Arc<dyn Component>>>,
    /// The components that are not actors. They are checked, but never restarted.
    passive: Vec<Arc<ComponentState>>,
    /// The limits of the ports for clients.
    pub connection_limits: RwLock<Vec<Arc<ConnectionLimit>>>,
    pub listings: Listings,
    pub acknowledged: Acknowledged,
    pub history_reads: Arc<FairSemaphore>,
    /// A backup holds a permit while it runs as a pipeline.
    pub backup_pipelines: Arc<Semaphore>,
    /// The memory for large responses. It has one permit for each byte of `options.shares.answer_bytes`.
    pub answer_bytes: Arc<FairSemaphore>,
    /// A request with a token that this node does not know holds a permit while it asks the leader.
    pub token_lookups: Semaphore,
    /// When the leader last failed to confirm the tokens of this node.
    pub token_renewal_failed: RwLock<Option<Instant>>,
    pub passwords: Passwords,
    pub session_uses: SessionUses,
    pub source_contact: Arc<Contact>,
    pub events: EventRing,
    pub faults: FaultBoard,
    /// The uptime at the last tick of the health monitor.
    heartbeat_ms: AtomicU64,
    escalation: watch::Sender<Option<String>>,
    stopping: AtomicBool,
}

/// Identifies the leader of one term. If it differs between the start and the end of a wait, the wait has included an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    term: u64,
    pub is_local: bool,
}

impl NodeState {
    pub fn new(info: NodeInfo, options: Options) -> Arc<Self> {
        let starting = |id| ComponentState::new(id, HealthState::starting());
        let healthy = |id| ComponentState::new(id, HealthState::healthy());
        let mut passive = vec![
            starting(ComponentId::StoreReads),
            starting(ComponentId::StoreWrites),
            starting(ComponentId::Cluster),
            starting(ComponentId::Wal),
            healthy(ComponentId::Identity),
            healthy(ComponentId::Process),
            healthy(ComponentId::Connections),
            healthy(ComponentId::Leases),
            healthy(ComponentId::Clock),
            healthy(ComponentId::Integrity),
            healthy(ComponentId::Backup),
        ];
        if options.space.is_some() {
            passive.push(healthy(ComponentId::Disk));
        }
        if options.cluster_secrets.is_some() || options.jwt_concerns.is_some() {
            passive.push(healthy(ComponentId::Security));
        }
        if options.source_connector.is_some() {
            passive.push(healthy(ComponentId::Source));
        }
        if !options.settings.flags.is_empty() {
            passive.push(healthy(ComponentId::Settings));
        }
        let faults = FaultBoard::new(options.faults.clone());
        Arc::new(Self {
            info,
            answer_bytes: Arc::new(FairSemaphore::new(options.shares.answer_bytes)),
            options,
            started: Instant::now(),
            barrier: OnceLock::new(),
            actors: RwLock::default(),
            passive,
            connection_limits: RwLock::default(),
            listings: Listings::default(),
            acknowledged: Acknowledged::default(),
            history_reads: Arc::new(FairSemaphore::new(HISTORY_READS_MAX)),
            backup_pipelines: Arc::new(Semaphore::new(BACKUP_PIPELINES_MAX)),
            token_lookups: Semaphore::new(TOKEN_LOOKUPS_MAX),
            token_renewal_failed: RwLock::default(),
            passwords: Passwords::new(),
            session_uses: SessionUses::new(),
            source_contact: Arc::default(),
            events: EventRing::default(),
            faults,
            heartbeat_ms: AtomicU64::new(0),
            escalation: watch::Sender::new(None),
            stopping: AtomicBool::new(false),
        })
    }

    /// Returns `None` until consensus has started.
    pub fn replica(&self) -> Option<&Arc<dyn Replica>> {
        self.barrier().map(|barrier| &barrier.replica)
    }

    /// Returns `None` until consensus has started.
    pub fn store(&self) -> Option<&StateMachine> {
        self.replica().map(|replica| replica.store())
    }

    pub fn consensus(&self) -> Option<&Consensus> {
        self.replica()?.consensus()
    }

    /// Returns the read barrier for reads of keys, or `None` until consensus has started.
    pub fn barrier(&self) -> Option<&Barrier> {
        self.barrier.get()
    }

    pub fn follow_status(&self) -> FollowStatus {
        let status = |store: &StateMachine| self.source_contact.status(&store.follow(), store.revision());
        self.store().map_or_else(FollowStatus::none, status)
    }

    /// Returns the settings in the order of [`Setting::ALL`].
    pub fn settings(&self) -> [SettingStatus; Setting::ALL.len()] {
        self.options.settings.status(&self.store().map(|store| store.settings()).unwrap_or_default())
    }

    /// Returns the replica once it knows that the cluster has a history.
    pub async fn replica_with_history(&self, deadline: Instant) -> Result<&Arc<dyn Replica>, ReadError> {
        let replica = self.replica().ok_or(ReadError::Unavailable)?;
        if replica.store().history_without_waiting().is_err() {
            // The history may have begun already, with this node lagging behind.
            replica.read_barrier(Consistency::Linearizable.into(), deadline).await?;
            let mut applied = replica.subscribe_applied();
            let until = deadline.min(Instant::now() + HISTORY_WAIT_MAX);
            // A timeout is ignored here, because the statement after the wait returns the proper error.
            let _ = timeout_at(
                until.into(),
                applied.wait_for(|_| replica.store().history_without_waiting().is_ok()),
            )
            .await;
            replica.store().history_without_waiting()?;
        }
        Ok(replica)
    }

    /// Sets the replica. Later calls return `false` and change nothing, because consensus starts only once in a process.
    pub fn set_replica(&self, replica: Arc<dyn Replica>) -> bool {
        self.barrier.set(Barrier { replica, contact: self.source_contact.clone() }).is_ok()
    }

    /// Returns the current leader, or `None` during an election.
    pub(crate) fn known_leader(&self) -> Option<KnownLeader> {
        let leadership = self.replica()?.leadership();
        leadership
            .leader
            .as_ref()
            .map(|_| KnownLeader { term: leadership.term, is_local: leadership.is_local })
    }

    /// Times the wait of a read, for the log of slow requests. Time that the store does not explain counts as a wait for the nodes that
    /// must confirm the read: the followers on a leader, and otherwise the leader. A stale read waits only in queues.
    pub(crate) fn time_read(&self, consistency: Consistency) -> Timer<impl Fn() -> Phase + '_> {
        let leading = self.known_leader().filter(|leader| leader.is_local);
        stopwatch::time_with(move || match consistency {
            Consistency::Stale => Phase::Queue,
            _ if leading.is_some() && self.known_leader() == leading => Phase::Followers,
            _ => Phase::Leader,
        })
    }

    pub fn connection_usage(&self) -> Vec<ConnectionUsage> {
        self.connection_limits.read().iter().map(|limit| limit.usage()).collect()
    }

    pub fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub fn record_heartbeat(&self) {
        self.heartbeat_ms.store(self.uptime_ms(), Ordering::Release);
    }

    pub fn heartbeat_ms(&self) -> u64 {
        self.heartbeat_ms.load(Ordering::Acquire)
    }

    pub fn add_actor(&self, actor: impl Component + 'static) {
        self.actors.write().push(Arc::new(actor));
    }

    pub fn remove_actor(&self, id: ComponentId) {
        self.actors.write().retain(|actor| actor.state().id != id);
    }

    pub fn actors(&self) -> Vec<Arc<dyn Component>> {
        self.actors.read().clone()
    }

    /// Returns the state of a component that is not an actor.
    ///
    /// # Panics
    /// Panics for an actor, and for a component that this node does not have.
    pub fn passive(&self, id: ComponentId) -> &Arc<ComponentState> {
        self.passive.iter().find(|state| state.id == id).expect("listed in NodeState::new")
    }

    /// Returns the health of every component, as it was last checked.
    pub fn health_report(&self) -> HealthReport {
        let actors = self.actors();
        let mut states: Vec<_> = actors.iter().map(|actor| actor.state()).chain(&self.passive).collect();
        let is_restored = |store: &StateMachine| store.settings().archive_state == ArchiveState::Restored;
        let needs_backup = self.options.backup.is_on() || self.store().is_some_and(is_restored);
        states.retain(|state| state.id != ComponentId::Backup || needs_backup);
        states.sort_by_key(|state| state.id);
        let components: Vec<_> =
            states.chunk_by(|one, next| one.id.name() == next.id.name()).map(merge_health).collect();
        let state = components.iter().map(|component| component.state).max().unwrap_or(Health::Failed);
        HealthReport { state, components }
    }

    /// Makes the process exit, because it cannot recover. The first reason is kept.
    pub fn escalate(&self, component: ComponentId, reason: String) {
        if self.is_stopping() {
            return;
        }
        self.escalation.send_if_modified(|first_reason| {
            let is_first = first_reason.is_none();
            if is_first {
                // The event is recorded before anybody can act on the escalation.
                self.events.push(component, EventKind::Escalated, reason.clone());
                *first_reason = Some(reason);
            }
            is_first
        });
    }

    /// Returns a receiver that holds the reason once the node must exit.
    pub fn escalation(&self) -> watch::Receiver<Option<String>> {
        self.escalation.subscribe()
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns whether consensus has started and the node is not stopping.
    pub fn is_serving(&self) -> bool {
        self.replica().is_some() && !self.is_stopping()
    }

    /// Marks the node as stopping. Returns whether this was the first call.
    pub fn begin_stop(&self) -> bool {
        !self.stopping.swap(true, Ordering::AcqRel)
    }
}

/// Merges the components that have one name. The worst determines the health, and their restarts add up.
fn merge_health(parts: &[&Arc<ComponentState>]) -> ComponentHealth {
    let states = parts.iter().map(|part| part.health_since_ms());
    // A part that is still starting counts as failed, but must not hide the real failure of another.
    let has_started = |state: &HealthState| state.activity != Activity::Starting;
    let severity = |state: &HealthState| (state.health, has_started(state));
    let worst =
        states.reduce(|worst, next| if severity(&next.0) > severity(&worst.0) { next } else { worst });
    let (HealthState { health, reason, findings, activity }, since_ms) =
        worst.expect("a chunk is never empty");
    ComponentHealth {
        name: parts[0].id.name().into(),
        state: health,
        restarts: parts.iter().map(|part| part.restarts()).sum(),
        since_ms,
        reason,
        findings,
        is_starting: activity == Activity::Starting,
        mailbox_delay: parts.iter().filter_map(|part| part.mailbox_delay()).max(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_that_is_starting_hides_no_failure() {
        let starting = ComponentState::new(ComponentId::Store(0), HealthState::starting());
        let failed = ComponentState::new(ComponentId::Store(1), HealthState::failed("panicked"));
        for parts in [[&starting, &failed], [&failed, &starting]] {
            let merged = merge_health(&parts);
            assert_eq!(merged.reason.as_deref(), Some("panicked"));
            assert!(!merged.is_starting);
        }
    }
}
