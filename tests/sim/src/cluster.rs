//! All nodes of a run.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::sleep;
use vaultdb_consensus::api::{ClusterStatus, JoinRequest, MemberOrder};
use vaultdb_consensus::identity::{InitialVoter, Member};
use vaultdb_consensus::Consensus;
use vaultdb_kv::{failpoint, MemberAddr, MemberRole, NodeId};
use vaultdb_storage::{Checkpoint, LogId};

use crate::commits::Commits;
use crate::events::{self, check, fail, record};
use crate::invariants::Invariants;
use crate::machine::{self, ProcessId};
use crate::network::Network;
use crate::node::{Client, Exit, Node, Settings};
use crate::random::Random;
use crate::scenario::Scenario;
use crate::volume::SimVolume;
use crate::wall_clocks::WallClocks;

/// For a request to a node.
pub const REQUEST_MAX: Duration = Duration::from_secs(2);
/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(200);
const CLUSTER_ID: &str = "simulated";

pub struct Cluster {
    pub network: Arc<Network>,
    pub invariants: Arc<Invariants>,
    /// Only collected in scenarios with services.
    pub commits: Arc<Commits>,
    pub wall_clocks: RefCell<WallClocks>,
    nodes: RefCell<Vec<Node>>,
    settings: Settings,
    /// Whether a node is being replaced. Only one at a time may lose its disk, while all others have all data.
    replacing: Cell<bool>,
    /// Number of identities that were created for replaced nodes.
    instances: Cell<u64>,
}

pub struct Report {
    pub status: ClusterStatus,
    pub applied: Option<LogId>,
    pub state: Option<Checkpoint>,
}

fn addr(name: &str) -> MemberAddr {
    MemberAddr { raft: format!("{name}:1"), http: format!("{name}:2") }
}

impl Cluster {
    /// Creates the nodes of a new cluster without starting them.
    pub fn new(scenario: &Scenario, seed: u64, count: usize) -> (Rc<Cluster>, mpsc::UnboundedReceiver<Exit>) {
        let mut random = Random::new(seed, "nodes");
        let [least, most] = scenario.delay_us;
        let network = Network::new(Random::new(seed, "network"), (least, most), scenario.lose_one_in);
        let invariants = Arc::new(Invariants::default());
        let commits = Arc::new(Commits::default());
        let (exits, exited) = mpsc::unbounded_channel();
        let founders: Vec<InitialVoter> = (1..)
            .zip(1..=count)
            .map(|(id, place)| {
                let name = format!("n{place}");
                InitialVoter { id, instance: format!("{name}-0"), addr: addr(&name), name }
            })
            .collect();
        let node = |founder: &InitialVoter| {
            let InitialVoter { id, name, instance, addr } = founder.clone();
            let member = Member { cluster_id: CLUSTER_ID.into(), id, name, instance, addr };
            let drift_ppm = random.between(0, 2 * scenario.drift_ppm) as i64 - scenario.drift_ppm as i64;
            let fsync = Duration::from_micros(random.between(scenario.fsync_us[0], scenario.fsync_us[1]));
            Node::new(member, founders.clone(), drift_ppm, fsync, scenario.volume_bytes)
        };
        let nodes = founders.iter().map(node).collect();
        let settings = Settings {
            network: network.clone(),
            invariants: invariants.clone(),
            snapshot_every: scenario.snapshot_every,
            cache_bytes: scenario.cache_bytes,
            history_bytes: scenario.history_bytes,
            time_scale: scenario.time_scale,
            commits: (!scenario.services.is_empty()).then(|| commits.clone()),
            sites: founders.iter().map(|founder| founder.name.clone()).zip(scenario.sites.clone()).collect(),
            dead_member_timeout_ms: scenario.dead_member_timeout_ms,
            exits,
        };
        let cluster = Cluster {
            network,
            invariants,
            commits,
            wall_clocks: RefCell::default(),
            nodes: RefCell::new(nodes),
            settings,
            replacing: Cell::new(false),
            instances: Cell::new(0),
        };
        (Rc::new(cluster), exited)
    }

    pub fn count(&self) -> usize {
        self.nodes.borrow().len()
    }

    pub fn name(&self, node: usize) -> String {
        self.nodes.borrow()[node].member.name.clone()
    }

    pub fn id(&self, node: usize) -> NodeId {
        self.nodes.borrow()[node].member.id
    }

    pub fn addr(&self, node: usize) -> String {
        self.nodes.borrow()[node].addr().to_owned()
    }

    pub fn process(&self, node: usize) -> Option<ProcessId> {
        self.nodes.borrow()[node].process()
    }

    pub fn client(&self, node: usize) -> Option<Client> {
        self.nodes.borrow()[node].client()
    }

    pub fn volume(&self, node: usize) -> SimVolume {
        self.nodes.borrow()[node].volume.clone()
    }

    pub fn with<T>(&self, node: usize, change: impl FnOnce(&mut Node) -> T) -> T {
        change(&mut self.nodes.borrow_mut()[node])
    }

    pub fn start(&self, node: usize) {
        self.nodes.borrow_mut()[node].start(&self.settings);
    }

    /// `power_cut`: decides which unsynced data the disk keeps.
    pub fn kill(&self, node: usize, power_cut: Option<&mut Random>) {
        let node = &mut self.nodes.borrow_mut()[node];
        match power_cut {
            Some(random) => node.kill(&self.network, Some(&mut || random.one_in(2))),
            None => node.kill(&self.network, None),
        }
    }

    /// Sets the wall clock of a node this far ahead, also for its later processes.
    pub fn set_wall_error(&self, node: usize, ahead_ms: i64) {
        self.wall_clocks.borrow_mut().set(node, ahead_ms, machine::now_ns());
        self.with(node, |node| node.set_wall_error(ahead_ms));
    }

    /// Allows the current process of this node to exit by itself.
    pub fn expect_exit(&self, node: usize) {
        if let Some(process) = self.process(node) {
            events::expect_exit(process);
        }
    }

    /// Restarts processes that exited by themselves. An unexpected exit is a violation.
    pub async fn restart_exited(&self, mut exits: mpsc::UnboundedReceiver<Exit>) {
        while let Some(Exit { process, reason }) = exits.recv().await {
            let found = (0..self.count()).find(|node| self.process(*node) == Some(process));
            let Some(node) = found else { continue };
            record(&format!("{} exits: {reason}", self.name(node)));
            if !events::is_exit_expected(process) {
                fail(&format!("{} exited without a cause: {reason}", self.name(node)));
            }
            self.kill(node, None);
            sleep(RETRY).await;
            self.start(node);
        }
    }

    pub async fn report(&self, node: usize) -> Option<Report> {
        let report = async |node: Consensus| {
            let store = node.store();
            let state = store.checkpoints().pop();
            Report { applied: store.applied().log_id, state, status: node.status() }
        };
        self.client(node)?.ask(report).await
    }

    /// The node that leads in the latest term by its own account.
    pub async fn leader(&self) -> Option<usize> {
        let mut leader = None;
        for node in 0..self.count() {
            let Some(client) = self.client(node) else { continue };
            let asked = client.ask(async |node| node.leadership());
            // A paused process does not respond.
            let Ok(Some(leadership)) = tokio::time::timeout(RETRY, asked).await else { continue };
            if leadership.is_local {
                leader = leader.max(Some((leadership.term, node)));
            }
        }
        leader.map(|(_, node)| node)
    }

    /// Whether all nodes run, and all are voters for each of them.
    pub async fn is_complete(&self) -> bool {
        for node in 0..self.count() {
            let Some(Report { status, .. }) = self.report(node).await else { return false };
            let voters = status.members.iter().filter(|member| member.role == MemberRole::Voter).count();
            if status.leadership.leader.is_none()
                || (voters, status.members.len()) != (self.count(), self.count())
            {
                return false;
            }
        }
        true
    }

    /// A node loses its disk and joins again, if the cluster can currently do without it. `removed`: it is removed from the
    /// cluster first.
    pub async fn replace(&self, node: usize, removed: bool) {
        let replace = async {
            if removed {
                let name = self.name(node);
                let order = MemberOrder::Remove { name };
                let others = (0..self.count()).filter(|other| *other != node);
                let asked = others.filter_map(|other| self.client(other)).next();
                let Some(client) = asked else { return };
                let work = async move |node: Consensus| {
                    node.change_member(order, Instant::now() + REQUEST_MAX).await
                };
                self.expect_exit(node);
                record(&format!("{} is removed: {:?}", self.name(node), client.ask(work).await));
            }
            self.kill(node, None);
            if failpoint::is_on("identity-reused") {
                self.with(node, |node| node.replace(node.member.clone()));
                self.start(node);
            } else {
                self.rebuild(node).await;
            }
        };
        self.while_one_is_spare(replace).await;
    }

    /// Runs a fault that may cost one node its data, if all others have theirs. Returns once all are voters again.
    pub async fn while_one_is_spare(&self, fault: impl Future<Output = ()>) {
        if self.replacing.replace(true) {
            return;
        }
        if self.count() > 2 && self.is_complete().await {
            fault.await;
            while !self.is_complete().await {
                sleep(RETRY).await;
            }
        }
        self.replacing.set(false);
    }

    /// Empties the disk of a stopped node, and asks other nodes to add it.
    pub async fn rebuild(&self, node: usize) {
        self.with(node, Node::lose_disk);
        self.instances.set(self.instances.get() + 1);
        let name = self.name(node);
        let instance = format!("{name}-{}", self.instances.get());
        let request = JoinRequest {
            name: name.clone(),
            addr: addr(&name),
            instance: Some(instance.clone()),
            stays_learner: false,
            versions: None,
        };
        let id = 'joined: loop {
            for other in (0..self.count()).filter(|other| *other != node) {
                let Some(client) = self.client(other) else { continue };
                let request = request.clone();
                let work =
                    async move |node: Consensus| node.join(request, Instant::now() + REQUEST_MAX).await;
                if let Ok(Some(Ok(reply))) = tokio::time::timeout(REQUEST_MAX * 2, client.ask(work)).await {
                    break 'joined reply.id;
                }
            }
            sleep(RETRY).await;
        };
        let member =
            Member { cluster_id: CLUSTER_ID.into(), id, name: name.clone(), instance, addr: addr(&name) };
        record(&format!("{name} joins as node {id}"));
        self.with(node, |node| node.replace(member));
        self.start(node);
    }

    /// Checks the applied entries and state hashes of all nodes.
    pub async fn compare(&self) {
        for node in 0..self.count() {
            let asked = tokio::time::timeout(RETRY, self.report(node));
            let Ok(Some(Report { status, applied: Some(applied), state, .. })) = asked.await else {
                continue;
            };
            check(self.invariants.applied(status.node.id, applied));
            if let Some(state) = state {
                check(self.invariants.state(status.node.id, state));
            }
            if let Some(concern) = status.agreement.concern() {
                fail(&format!("{}: {concern}", status.node.name));
            }
        }
    }
}
