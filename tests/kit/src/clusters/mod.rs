//! Clusters in one process, with stores in memory or on disk, and pipes as the network.

pub mod every_request;
pub mod pipes;
pub mod reader;
pub mod rough_peer;
pub mod sockets;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pipes::Pipes;
use sockets::Sockets;
use tempfile::TempDir;
use tokio::sync::oneshot;
use vaultdb_consensus::api::{Committed, JoinReply, JoinRequest, ProposeError};
use vaultdb_consensus::identity::Identity;
use vaultdb_consensus::transport::Dial;
use vaultdb_consensus::{
    create_log, Autopilot, Consensus, ConsensusConfig, NodeOptions, RaftOptions, ScrubOptions, Site,
    StartError, Timing,
};
use vaultdb_kv::{
    ClusterSecrets, Command, Consistency, DiskBudget, Faults, Freshness, Key, MemberAddr, MemberRole,
    ReadError, Versions,
};
use vaultdb_storage::{LogOptions, StoreOptions};
use vaultdb_tls::Certificates;

/// How long a test waits for any one condition.
pub const PATIENCE: Duration = Duration::from_secs(20);

pub const PRIORITY_DELAY: Duration = Duration::from_millis(500);

pub const TIMING: Timing =
    Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 250, election_timeout_ms_max: 500 };

pub struct Cluster {
    pub pipes: Arc<Pipes>,
    /// Used instead by nodes with certificates.
    pub sockets: Arc<Sockets>,
    pub nodes: Vec<Consensus>,
    pub plan: Plan,
    /// By node name, also of nodes that were stopped.
    identities: HashMap<String, Identity>,
    /// By node name, also of nodes that were stopped.
    pub disk_budgets: HashMap<String, Arc<DiskBudget>>,
    /// Of all nodes.
    pub faults: Arc<Faults>,
    disk: Option<TempDir>,
}

/// Options for all nodes that are started later.
#[derive(Clone, Copy)]
pub struct Plan {
    pub timing: Timing,
    pub snapshot_logs_since_last: u64,
    /// Whether the nodes keep their data on disk, so that they can be restarted.
    pub on_disk: bool,
    pub consistency_check_interval_ms: u64,
    /// What the nodes support.
    pub versions: Versions,
    /// Of a secure cluster.
    pub secret: Option<&'static str>,
    /// Of the node with this name.
    pub site: fn(&str) -> Site,
    /// Changes any other option.
    pub tune: fn(&mut RaftOptions),
}

impl Default for Plan {
    fn default() -> Self {
        Plan {
            timing: TIMING,
            snapshot_logs_since_last: 5_000,
            on_disk: false,
            consistency_check_interval_ms: 0,
            versions: Versions::of_this_build(),
            secret: None,
            site: |_| Site::default(),
            tune: |_| {},
        }
    }
}

impl Plan {
    pub fn node_options(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        disk_budget: Arc<DiskBudget>,
        faults: Arc<Faults>,
    ) -> NodeOptions {
        let mut raft = RaftOptions {
            timing: self.timing,
            snapshot_logs_since_last: self.snapshot_logs_since_last,
            snapshot_bytes_since_last: u64::MAX,
            snapshot_logs_to_keep: self.snapshot_logs_since_last / 2,
            snapshot_bytes_to_keep: u64::MAX,
            autopilot: Autopilot { stable_ms_min: 100, ..Autopilot::default() },
            priority_delay_ms: PRIORITY_DELAY.as_millis() as u64,
            consistency_check_interval_ms: self.consistency_check_interval_ms,
            scrub: ScrubOptions { interval_ms: 0, bytes_per_second_max: 1 << 30 },
            ..RaftOptions::default()
        };
        (self.tune)(&mut raft);
        NodeOptions {
            mode: Default::default(),
            site: (self.site)(name),
            data_dir,
            raft,
            store: StoreOptions { versions: self.versions, ..StoreOptions::default() },
            log: LogOptions { faults: faults.clone(), ..LogOptions::default() },
            share_reads: true,
            disk_budget,
            faults,
        }
    }
}

pub fn certificates(secret: &str) -> Certificates {
    let hosts = ["127.0.0.1".to_owned()];
    Certificates::new(&ClusterSecrets::parse(secret).unwrap(), &hosts, None).unwrap()
}

pub fn deadline(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

pub fn addr(name: &str) -> MemberAddr {
    MemberAddr { raft: format!("{name}:1"), http: format!("{name}:2") }
}

pub fn set(key: &str, value: &str) -> Arc<Command> {
    let key = Key::new(key.to_owned()).unwrap();
    Arc::new(Command::Set { pairs: vec![(key, value.to_owned().into())] })
}

/// Waits until `check` gives a value, at most [`PATIENCE`].
pub async fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < end, "never: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Reads as a node's own clients do: waits until its store is fresh, then asks the store.
pub async fn read_at(
    node: &Consensus,
    wanted: Freshness,
    key: &str,
    ms: u64,
) -> Result<Option<String>, ReadError> {
    node.read_barrier(&wanted, deadline(ms)).await?;
    Ok(stored(node, key))
}

fn stored(node: &Consensus, key: &str) -> Option<String> {
    let found = node.store().get(&Key::new(key.to_owned()).unwrap()).unwrap()?;
    Some(String::from_utf8(found.value.to_vec()).unwrap())
}

impl Cluster {
    pub async fn start(count: usize) -> Cluster {
        Self::start_with(count, Plan::default()).await
    }

    pub async fn start_with(count: usize, plan: Plan) -> Cluster {
        // Off unless asked for: RUST_LOG=debug shows what every node does.
        let _ = env_logger::builder().is_test(true).try_init();
        let disk = plan.on_disk.then(|| tempfile::tempdir().unwrap());
        let mut cluster = Cluster {
            pipes: Pipes::new(),
            sockets: Arc::default(),
            nodes: Vec::new(),
            plan,
            identities: HashMap::new(),
            disk_budgets: HashMap::new(),
            faults: Arc::default(),
            disk,
        };
        let mut first = Identity::new("node0");
        first.bootstrap();
        cluster.launch(&first);
        for i in 1..count {
            cluster.join(&format!("node{i}")).await;
        }
        cluster.wait_voters(count).await;
        cluster
    }

    /// Starts a node with a complete identity.
    pub fn launch(&mut self, identity: &Identity) -> usize {
        self.disk_budgets
            .entry(identity.name.clone())
            .or_insert_with_key(|name| Arc::new(DiskBudget::new(name.clone(), Arc::default())));
        self.nodes.push(self.start_node(identity).unwrap());
        self.identities.insert(identity.name.clone(), identity.clone());
        self.nodes.len() - 1
    }

    fn start_node(&self, identity: &Identity) -> Result<Consensus, StartError> {
        let me = identity.member(addr(&identity.name)).unwrap();
        let data_dir = self.disk.as_ref().map(|disk| disk.path().join(&identity.name));
        if let Some(dir) = &data_dir {
            create_log(dir, Default::default()).unwrap();
        }
        let certificates = self.plan.secret.map(certificates);
        let (listener, dialler): (_, Arc<dyn Dial>) = match &certificates {
            Some(_) => (self.sockets.listen(&me.addr.raft), self.sockets.clone()),
            None => (self.pipes.listen(&me.addr.raft), self.pipes.dialler(&me.addr.raft)),
        };
        let disk_budget = self.disk_budgets[&identity.name].clone();
        let config = ConsensusConfig {
            node: self.plan.node_options(&identity.name, data_dir, disk_budget, self.faults.clone()),
            bootstrap: identity.bootstrap,
            founders: identity.founders.clone(),
            founding: false,
            listener,
            dialler,
            certificates,
            peer_certificate: None,
            me,
            stores: None,
        };
        Consensus::start(config)
    }

    /// Restarts a node that has its data on disk, with the current plan.
    pub async fn restart(&mut self, node: usize) {
        self.try_restart(node).await.unwrap();
    }

    /// If the node does not start, it is no longer among `nodes`.
    pub async fn try_restart(&mut self, node: usize) -> Result<(), StartError> {
        let old = self.nodes.remove(node);
        let identity = &self.identities[&old.status().node.name];
        old.shutdown().await;
        // The handle holds the store's lock.
        drop(old);
        let new = self.start_node(identity)?;
        self.nodes.insert(node, new);
        Ok(())
    }

    /// Starts a node again that has stopped and is no longer among `nodes`.
    pub fn relaunch(&mut self, name: &str) {
        let node = self.start_node(&self.identities[name]).unwrap();
        self.nodes.push(node);
    }

    /// Retries while another node with the name still counts as reachable.
    pub async fn ask_in(&self, name: &str, instance: &str) -> JoinReply {
        let request = JoinRequest {
            name: name.to_owned(),
            addr: addr(name),
            instance: Some(instance.to_owned()),
            stays_learner: false,
            versions: None,
        };
        loop {
            let asked = self.nodes.last().unwrap();
            match asked.join(request.clone(), deadline(5_000)).await {
                Ok(reply) => return reply,
                Err(vaultdb_kv::AdminError::Conflict { .. }) => {
                    tokio::time::sleep(Duration::from_millis(100)).await
                }
                Err(e) => panic!("join of {name}: {e}"),
            }
        }
    }

    /// Joins with a new identity and starts the node.
    pub async fn join(&mut self, name: &str) -> usize {
        let mut identity = Identity::new(name);
        let reply = self.ask_in(name, &identity.instance).await;
        identity.cluster_id = Some(reply.cluster_id);
        identity.node_id = Some(reply.id);
        self.launch(&identity)
    }

    pub async fn wait_voters(&self, count: usize) {
        eventually(&format!("{count} voters everywhere"), || {
            let all = self.nodes.iter().all(|node| {
                let members = node.status().members;
                members.len() == count && members.iter().all(|m| m.role == MemberRole::Voter)
            });
            all.then_some(())
        })
        .await;
    }

    /// The node among `of` that all of them know as the leader, once a majority has answered it. Until then it refuses writes.
    pub async fn leader_among(&self, of: &[usize]) -> usize {
        eventually("a leader that all know", || {
            let leader = of.iter().copied().find(|i| self.nodes[*i].leadership().is_local)?;
            let status = self.nodes[leader].status();
            let id = status.node.id;
            let known = of
                .iter()
                .all(|i| self.nodes[*i].leadership().leader.as_ref().is_some_and(|leader| leader.id == id));
            (known && !status.leads_alone).then_some(leader)
        })
        .await
    }

    pub async fn leader(&self) -> usize {
        self.leader_among(&(0..self.nodes.len()).collect::<Vec<_>>()).await
    }

    pub async fn put(&self, node: usize, key: &str, value: &str, ms: u64) -> Result<Committed, ProposeError> {
        self.nodes[node].propose(vec![set(key, value)], Instant::now(), deadline(ms)).await.pop().unwrap()
    }

    /// Writes through the leader among `of` until the write is acknowledged.
    pub async fn put_among(&self, of: &[usize], key: &str, value: &str) -> Committed {
        let end = Instant::now() + PATIENCE;
        loop {
            let leader = self.leader_among(of).await;
            match self.put(leader, key, value, 2_000).await {
                Ok(committed) => return committed,
                Err(e) => assert!(Instant::now() < end, "never acknowledged: {e}"),
            }
        }
    }

    pub async fn read(&self, node: usize, key: &str, ms: u64) -> Result<Option<String>, ReadError> {
        read_at(&self.nodes[node], Consistency::Linearizable.into(), key, ms).await
    }

    pub fn read_stale(&self, node: usize, key: &str) -> Option<String> {
        stored(&self.nodes[node], key)
    }

    /// Cuts every link between the two groups, in both directions.
    pub fn cut(&self, left: &[usize], right: &[usize]) {
        for l in left {
            for r in right {
                self.pipes.cut(&self.addr(*l), &self.addr(*r));
            }
        }
    }

    pub fn block_calls(&self, from: usize, to: usize) {
        self.pipes.block_calls(&self.addr(from), &self.addr(to));
    }

    /// Holds back all messages from one node to another, in this direction only.
    pub fn mute(&self, from: usize, to: usize) {
        self.pipes.mute(&self.addr(from), &self.addr(to));
    }

    pub fn unmute(&self, from: usize, to: usize) {
        self.pipes.unmute(&self.addr(from), &self.addr(to));
    }

    /// The node applies no entry until the sender is dropped.
    pub async fn stall_apply(&self, node: usize) -> oneshot::Sender<()> {
        let (store, (resume, resumed), (pause, paused)) =
            (self.nodes[node].store(), oneshot::channel(), oneshot::channel());
        std::thread::spawn(move || {
            let _paused = store.pause_applying();
            pause.send(()).unwrap();
            resumed.blocking_recv().ok();
        });
        paused.await.unwrap();
        resume
    }

    pub fn heal(&self) {
        self.pipes.heal();
    }

    fn addr(&self, node: usize) -> String {
        self.nodes[node].status().node.addr.raft
    }

    pub fn others(&self, than: &[usize]) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| !than.contains(i)).collect()
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}
