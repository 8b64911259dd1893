//! Creates, starts and stops the actors of one node.

use std::sync::Arc;
use std::time::Duration;

use actix::Arbiter;
use tokio::time::{sleep, timeout};
use vaultdb_consensus::Consensus;

use crate::follow_actor::FollowActor;
use crate::health_monitor::cluster_events::ClusterEvents;
use crate::health_monitor::disk_space::DiskSpaceWatch;
use crate::health_monitor::HealthMonitor;
use crate::node_handle::NodeHandle;
use crate::node_state::NodeState;
use crate::options::Options;
use crate::raft_node::RaftNodeActor;
use crate::registry::Registry;
use crate::replica::ConsensusReplica;
use crate::replica::Replica;
use crate::replication_dispatcher::{GetReplicationStatus, ReplicationDispatcher};
use crate::runtime::component::HealthState;
use crate::runtime::lifecycle::Component;
use crate::runtime::mailbox::{start_actor, Mailbox};
use crate::status::NodeInfo;
use crate::supervisor::{Child, ConsensusStarted, Place, Stop, Supervisor, Thread};

/// Longest wait at shutdown for pending writes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_POLL: Duration = Duration::from_millis(5);
/// Longest wait at shutdown for the supervisor.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

pub struct System {
    registry: Arc<Registry>,
    arbiter: Arbiter,
    _disk_space: Option<DiskSpaceWatch>,
}

impl System {
    /// Starts the supervisor and the health monitor. Called inside a running actix system.
    pub fn start(info: NodeInfo, options: Options) -> Self {
        let state = NodeState::new(info, options);
        let disk_space = DiskSpaceWatch::start(&state);
        let registry = Arc::new(Registry::new(state.clone()));
        let (own_state, cluster_events) = (state.clone(), Arc::<ClusterEvents>::default());
        let health_monitor =
            Child::new(&registry.health, Place::Own(Thread::Health), move |_, exit_notice| {
                HealthMonitor::new(own_state.clone(), cluster_events.clone(), exit_notice)
            });
        let arbiter = Arbiter::new();
        let Mailbox { state: component, .. } = &registry.supervisor;
        let create = move |_: &mut _| Supervisor::new(state, health_monitor);
        registry.supervisor.set(start_actor(component.clone(), &arbiter.handle(), create));
        component.set_health(HealthState::healthy());
        Self { registry, arbiter, _disk_space: disk_space }
    }

    pub fn handle(&self) -> NodeHandle {
        NodeHandle::new(self.registry.clone())
    }

    /// Begins to serve requests with consensus, which has just started.
    pub fn attach(&self, consensus: Consensus) {
        self.attach_replica(Arc::new(ConsensusReplica::new(consensus)));
    }

    /// Like [`System::attach`], with any implementation of [`Replica`]. Only the first call has an effect.
    pub fn attach_replica(&self, replica: Arc<dyn Replica>) {
        let Registry { state, supervisor, raft, dispatcher, counters, .. } = &*self.registry;
        if !state.set_replica(replica.clone()) {
            return;
        }
        let raft_node = {
            let replica = replica.clone();
            Child::new(raft, Place::Own(Thread::Writes), move |_, exit_notice| {
                RaftNodeActor::new(replica.clone(), exit_notice)
            })
        };
        let follow = self.follow_actor(&replica);
        let (state, raft, counters) = (state.clone(), raft.clone(), counters.clone());
        let dispatcher = Child::new(dispatcher, Place::Own(Thread::Writes), move |ctx, exit_notice| {
            ReplicationDispatcher::new(ctx, &replica, &raft, &state.options, counters.clone(), exit_notice)
        });
        // A supervisor that ended makes the process exit.
        let _ =
            supervisor.post(ConsensusStarted([raft_node, dispatcher].into_iter().chain(follow).collect()));
    }

    fn follow_actor(&self, replica: &Arc<dyn Replica>) -> Option<Child> {
        let Registry { state, dispatcher, follow, .. } = &*self.registry;
        let connector = state.options.source_connector.clone()?;
        let (state, replica, dispatcher) = (state.clone(), replica.clone(), dispatcher.clone());
        Some(Child::new(follow, Place::Own(Thread::Follow), move |_, exit_notice| {
            FollowActor::new(
                state.clone(),
                replica.clone(),
                connector.clone(),
                dispatcher.clone(),
                exit_notice,
            )
        }))
    }

    /// Resolves with the reason when the node cannot recover and the process must exit with code 70.
    pub async fn escalated(&self) -> String {
        let mut escalation = self.registry.state.escalation();
        let reason = escalation.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| "the actor system ended".into())
    }

    /// Refuses new writes, waits for pending ones, and stops the actors, all within a limited time. Consensus must be
    /// stopped afterwards. Idempotent.
    pub async fn shutdown(&self) {
        let Registry { state, supervisor, .. } = &*self.registry;
        if !state.begin_stop() {
            return;
        }
        // Writes that take longer are answered at their own deadlines.
        let _ = timeout(DRAIN_TIMEOUT, self.drain()).await;
        if let Ok(stopped) = supervisor.send(Stop) {
            // A supervisor that hangs ends with the process.
            let _ = timeout(STOP_TIMEOUT, stopped).await;
        }
        supervisor.remove();
        state.listings.clear();
        self.arbiter.stop();
    }

    async fn drain(&self) {
        while let Ok(request) = self.registry.dispatcher.send(GetReplicationStatus) {
            match request.await {
                Ok(status) if status.pending > 0 => sleep(DRAIN_POLL).await,
                Ok(_) | Err(_) => return,
            }
        }
    }
}
