//! Access to the node for the threads of the process, each of which gets a [`WorkerHandle`] from here.

use std::sync::atomic::Ordering;
use std::sync::Arc;

use actix::fut::wrap_future;
use actix::{Actor, Arbiter, AsyncContext, Context, Handler};
use futures::future::LocalBoxFuture;
use tokio::time::sleep;
use vaultdb_kv::etcd_member::EtcdMember;
use vaultdb_kv::settings::Setting;
use vaultdb_kv::Health;

use crate::announcements;
use crate::cluster_settings::SettingStatus;
use crate::connection_limit::ConnectionLimit;
use crate::handle::WorkerHandle;
use crate::registry::Registry;
use crate::runtime::component::ComponentId;
use crate::runtime::lifecycle::{impl_supervised, ActorFault, ExitNotice, Probe};
use crate::runtime::mailbox::Mailbox;
use crate::source::barrier::Barrier;
use crate::store::StoreActor;
use crate::supervisor::{AddWorkerActor, Child, Place};
use crate::watchers::{WatchActor, Watchers};

/// Healthy checks in a row after which a node has started. The events of the first one are logged by then.
const GOOD_CHECKS_MIN: u32 = 2;

/// Gives access to the node from any thread.
#[derive(Clone)]
pub struct NodeHandle(Arc<Registry>);

impl NodeHandle {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self(registry)
    }

    /// Returns once no component counts as failed. Until its first checks, each one does.
    pub async fn wait_started(&self) {
        let state = &self.0.state;
        let mut good_checks = 0;
        while good_checks < GOOD_CHECKS_MIN {
            sleep(state.options.health.probe_interval).await;
            good_checks = if state.health_report().state < Health::Failed { good_checks + 1 } else { 0 };
        }
    }

    /// Returns once the cluster knows where this node serves etcd clients. `address` is empty if it does not.
    pub async fn announce_etcd_address(self, address: String) {
        announcements::announce_address(&self.0.state, &address).await;
    }

    /// Returns once the cluster knows the name and the URLs of this node, which runs in etcd's place.
    pub async fn announce_etcd_member(&self, member: EtcdMember) {
        announcements::announce_member(&self.0.state, member).await;
    }

    /// Keeps the cluster informed of this node's flags. Never returns.
    pub async fn announce_flags(self) {
        announcements::announce_flags(&self.0.state).await;
    }

    /// Those of the cluster, as far as this node knows.
    pub fn settings(&self) -> [SettingStatus; Setting::ALL.len()] {
        self.0.state.settings()
    }

    /// Called once for each port. Health and metrics report its connections under this name.
    pub fn limit_connections(&self, port: &'static str, max: usize) -> Arc<ConnectionLimit> {
        let limit = Arc::new(ConnectionLimit::new(port, max));
        self.0.state.connection_limits.write().push(limit.clone());
        limit
    }

    /// Called once on each worker. Starts its actors on the worker's arbiter, as soon as consensus has started.
    ///
    /// # Panics
    /// On a thread without an actix arbiter.
    pub fn worker(&self) -> WorkerHandle {
        let (store, watchers) = self.start_worker_actors();
        WorkerHandle::new(self.0.clone(), store, watchers)
    }

    /// Starts a worker with a thread of its own for the continuous backup. `uploader` is called again after each failure.
    pub fn start_backup(
        &self,
        uploader: impl Fn(WorkerHandle) -> LocalBoxFuture<'static, ()> + Clone + Send + 'static,
    ) {
        let node = self.clone();
        Arbiter::new().spawn_fn(move || {
            let (registry, (store, watchers)) = (node.0.clone(), node.start_worker_actors());
            node.start_on_worker::<BackupActor>(ComponentId::BackupUploader, move |ctx, _, exit_notice| {
                let worker = WorkerHandle::new(registry.clone(), store.clone(), watchers.clone());
                ctx.spawn(wrap_future(uploader(worker)));
                BackupActor { _exit_notice: exit_notice }
            });
        });
    }

    fn start_worker_actors(&self) -> (Mailbox<StoreActor>, Arc<Watchers>) {
        let registry = &self.0;
        let state = registry.state.clone();
        let number = registry.workers.fetch_add(1, Ordering::Relaxed);
        let store = self.start_on_worker(ComponentId::Store(number), move |_, barrier, exit_notice| {
            StoreActor::new(barrier, &state.options, exit_notice)
        });
        let watchers = Watchers::new(registry.watch_totals.clone());
        let served = watchers.clone();
        self.start_on_worker(ComponentId::Watch(number), move |ctx, barrier, exit_notice| {
            WatchActor::new(ctx, barrier.replica, &served, exit_notice)
        });
        (store, watchers)
    }

    fn start_on_worker<A>(
        &self,
        id: ComponentId,
        create: impl Fn(&mut Context<A>, Barrier, ExitNotice) -> A + Clone + Send + 'static,
    ) -> Mailbox<A>
    where
        A: Actor<Context = Context<A>> + Handler<Probe> + Handler<ActorFault>,
    {
        let (mailbox, state) = (Mailbox::<A>::new(id), self.0.state.clone());
        // Known before the actor has run, so that a busy worker does not count as hung.
        mailbox.state.set_thread();
        state.add_actor(mailbox.clone());
        let child = Child::new(&mailbox, Place::Worker(Arbiter::current()), move |ctx, exit_notice| {
            let barrier = state.barrier().expect("the actors of workers are started after consensus");
            create(ctx, barrier.clone(), exit_notice)
        });
        // A supervisor that ended makes the process exit.
        let _ = self.0.supervisor.post(AddWorkerActor(child));
        mailbox
    }
}

/// Runs the uploader of the continuous backup, which ends and is restarted with this actor.
struct BackupActor {
    _exit_notice: ExitNotice,
}

impl Actor for BackupActor {
    type Context = Context<Self>;
}

impl_supervised!(BackupActor);
