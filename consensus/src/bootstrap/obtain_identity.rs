//! Takes the steps that [`decide`] chooses, until the node is a member of a cluster.
//!
//! Invariant: an identity is on disk before the node accepts a plan or asks to join under it.

use std::future::Future;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use log::Level;
use tokio::time::{sleep, timeout};
use vaultdb_client::{ErrorKind, JoinRequest};
use vaultdb_kv::NodeId;

use super::decision::{decide, Proposal, Step};
use super::directory::{damaged, examine, finish_join, record_force, Found};
use super::discovery::{ask, Discovery};
use super::donors::{DonorSearch, Progress};
use super::error::BootError;
use super::facts::{Answer, Cluster, Directory, Donor, Entry, Facts, Peer};
use super::formation::ClusterBootstrap;
use super::heal::{fetch_snapshot, settle, Need};
use super::holder::{Holder, HOLDER_ID};
use super::options::{BootOptions, STATUS_TIMEOUT};
use super::stage;
use super::wait_reason::{Notice, WaitReason};
use crate::identity::{Identity, Newcomer};
use crate::offline::Survivor;
use crate::options::NodeMode;
use crate::repair::quarantine::{self, Reason, QUARANTINED};
use crate::split_brain::other_clusters::OtherClusters;
use crate::tasks::{spawn_blocking, BlockingTask};
use crate::transport::hello::{FormAnswer, FormCall, JoinRefusal, PeerJoin};
use crate::transport::link::Link;
use crate::transport::Accept;
use crate::{api, StartError, Stores};

/// The pause between two rounds over all peers is this part of the time for which nothing has changed. So a node follows a founder
/// closely, and still asks seldom in a long wait. A peer that starts ends the pause.
const PAUSE_DIVISOR: u32 = 25;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Shortest wait between two rounds, however often peers call.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// How long a node that must be rebuilt waits for a majority of the others, which may be starting as well. Its next start asks again.
const MAJORITY_WAIT_MAX: Duration = Duration::from_secs(10);
/// A node with a damaged state asks the members this often for a new one. It is rebuilt afterwards, or asks again at its next start.
const FETCH_ROUNDS_MAX: usize = 10;
const FETCH_PAUSE: Duration = Duration::from_millis(500);
/// How long a conflict may last. A node that lost its disk has one until the leader misses its former process, after 2 s.
const CONFLICT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The member may have to wait for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Origin {
    pub identity: Identity,
    /// Whether this node has just proposed a cluster, and leads it first.
    pub founding: bool,
    /// Opened while the node waited for others.
    pub stores: Option<Stores>,
}

enum Outcome {
    /// The identity is complete and durable.
    IsMember {
        founding: bool,
    },
    /// The directory must be examined again.
    Changed,
    Waits,
}

pub(super) async fn obtain_identity(
    options: &BootOptions,
    mut need: Option<Need>,
) -> Result<Origin, BootError> {
    // The port is open already, so calls wait there while the directory is prepared.
    let listens_until = Instant::now() + options.founding_wait;
    let mut found = need.as_ref().map_or_else(|| examine(options), |need| damaged(options, need))?;
    if let Directory::Member { was_forced } = found.directory {
        options.note_unused_restore("this node has its data");
        if was_forced && options.forces {
            log::warn!("ignoring --force-new-cluster, which the last start had, too. To use it again, start once without it");
        }
    }
    loop {
        let mut start = Start::new(options, found, need.take())?;
        if let Outcome::IsMember { founding } = start.run(listens_until).await? {
            return Ok(Origin { stores: start.take_stores().await?, identity: start.identity, founding });
        }
        found = examine(options)?;
    }
}

/// Answers on the Raft port only during other work.
struct Port(BoxFuture<'static, ()>);

impl Port {
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = work => done,
            () = &mut self.0 => unreachable!("the port accepts connections for ever"),
        }
    }
}

struct Start<'a> {
    options: &'a BootOptions,
    facts: Facts,
    identity: Identity,
    is_saved: bool,
    given_peers: Vec<String>,
    formation: Arc<ClusterBootstrap>,
    port: Port,
    opening: Option<BlockingTask<Result<Stores, StartError>>>,
    unchanged_since: Instant,
    conflict_since: Option<Instant>,
    need: Option<Need>,
    holder: Option<Arc<Holder>>,
    donor_search: DonorSearch,
    /// The step of the last round, if its search for a donor is still open.
    open_search: Option<Step>,
    failed_fetches: usize,
}

impl<'a> Start<'a> {
    fn new(
        options: &'a BootOptions,
        Found { directory, identity, peers }: Found,
        need: Option<Need>,
    ) -> Result<Self, BootError> {
        let mut facts = options.facts(&identity.instance, directory);
        let holder = match (&facts.directory, &need, &options.node.data_dir) {
            (Directory::Damaged { cluster_id, .. }, Some(Need { has_state: true, .. }), Some(dir)) => {
                facts.me.holds_state_of = Some(cluster_id.clone());
                let cluster_id = Some(cluster_id.clone());
                let me =
                    options.member(&Identity { cluster_id, node_id: Some(HOLDER_ID), ..identity.clone() })?;
                Some(Arc::new(Holder::new(options.link(Some(&me))?, me, dir, options.node.store.clone())))
            }
            _ => None,
        };
        let held = holder.as_ref().map_or_else(Weak::new, Arc::downgrade);
        let is_repairing = need.as_ref().is_some_and(|need| need.kept.is_some());
        let formation = ClusterBootstrap::new(facts.me.clone(), options.link(None)?, held, is_repairing);
        let mut listener = options.raft_port()?;
        listener.start().map_err(BootError::of_raft_port)?;
        Ok(Self {
            options,
            facts,
            identity,
            is_saved: false,
            given_peers: peers,
            port: Port(Box::pin(formation.clone().serve(listener))),
            formation,
            opening: None,
            unchanged_since: Instant::now(),
            conflict_since: None,
            need,
            holder,
            donor_search: DonorSearch::default(),
            open_search: None,
            failed_fetches: 0,
        })
    }

    async fn run(&mut self, listens_until: Instant) -> Result<Outcome, BootError> {
        let is_damaged = matches!(self.facts.directory, Directory::Damaged { .. });
        let mut end = if is_damaged {
            Instant::now() + MAJORITY_WAIT_MAX
        } else {
            // On a slow disk, the node still needs time to take those calls.
            listens_until.max(Instant::now() + self.options.founding_wait / 2)
        };
        loop {
            self.facts.has_waited = Instant::now() >= end;
            self.facts.peers = self.ask_peers().await;
            // The directory stays in place while a member copies it, and that member may soon be a part of the majority.
            if self.holder.as_ref().is_some_and(Holder::is_busy) {
                end = Instant::now() + MAJORITY_WAIT_MAX;
                self.port.during(sleep(PAUSE_MAX)).await;
                continue;
            }
            let step = self.next_step();
            let listens = step == Step::Listen;
            self.prepare(&step)?;
            match self.take(step.clone()).await? {
                Outcome::Waits if step.needs_donor() && self.donor_search.is_open() => {
                    self.open_search = Some(step)
                }
                Outcome::Waits => {}
                done => return Ok(done),
            }
            let pause = if listens {
                end.saturating_duration_since(Instant::now())
            } else {
                (self.unchanged_since.elapsed() / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX)
            };
            let woken = timeout(pause, self.formation.callers.news.notified());
            self.port.during(async { drop(futures::join!(woken, sleep(ROUND_INTERVAL_MIN))) }).await;
        }
    }

    /// A donor that is busy with its snapshot may miss a round. So an open search continues unless there is something else to do.
    fn next_step(&mut self) -> Step {
        match (decide(&self.facts), self.open_search.take()) {
            (Step::Wait(_) | Step::Refuse(WaitReason::NoMajority), Some(search)) => search,
            (step, _) => step,
        }
    }

    async fn ask_peers(&mut self) -> Vec<Peer> {
        let Self { options, formation, given_peers, facts, port, .. } = self;
        // The proposer is starting consensus, and would answer only after that.
        if let Some(plan) = formation.begun() {
            let answer = Answer::Member(Cluster { plan, has_leader: false, roster: None });
            return vec![Peer { address: "the proposer".into(), is_given: false, answer }];
        }
        let discovery =
            Discovery { options, link: &formation.link, given: given_peers, callers: &formation.callers };
        port.during(discovery.ask_all(facts)).await
    }

    /// Makes durable what the step relies on.
    fn prepare(&mut self, step: &Step) -> Result<(), BootError> {
        if *step != Step::Force {
            record_force(self.options)?;
        }
        let is_new =
            matches!(self.facts.directory, Directory::Empty | Directory::Joining | Directory::Emptied { .. });
        let involves_others = match step {
            Step::Listen | Step::Found | Step::Refuse(_) => false,
            Step::Propose(proposal) => proposal.voters.len() > 1 || !self.facts.me.restores,
            _ => true,
        };
        if is_new && !self.is_saved && involves_others {
            self.save()?;
            if self.facts.directory == Directory::Empty {
                self.facts.directory = Directory::Joining;
            }
            if self.facts.entry != Entry::Alone && !self.facts.me.has_data() {
                let node = self.options.node.clone();
                self.opening = Some(spawn_blocking(move || Stores::open(&node)));
            }
        }
        self.formation.set_acceptable(if let Step::Accept(voters) = step {
            Some(voters.clone())
        } else {
            None
        });
        Ok(())
    }

    async fn take(&mut self, step: Step) -> Result<Outcome, BootError> {
        match step {
            Step::Resume => Ok(Outcome::IsMember { founding: false }),
            Step::Force => self.force().await,
            Step::Fetch(donors) => self.fetch(donors).await,
            Step::SetAside => self.set_aside(),
            Step::Listen => Ok(Outcome::Waits),
            Step::Found => {
                self.identity.bootstrap();
                self.save().map(|()| Outcome::IsMember { founding: false })
            }
            Step::Propose(proposal) => self.propose(proposal).await,
            Step::Accept(_) => Ok(self.wait_for_plan("another node prepares it")),
            Step::Begin(plan) => {
                self.identity.found(plan);
                self.save().map(|()| Outcome::IsMember { founding: false })
            }
            Step::Copy { cluster_id, id, donors } => {
                let member =
                    Identity { cluster_id: Some(cluster_id), node_id: Some(id), ..self.identity.clone() };
                self.copy(member, donors).await
            }
            Step::Join { cluster_id, through } => self.join(cluster_id, &through).await,
            Step::Wait(reason) => {
                let level = if reason.needs_operator() { Level::Warn } else { Level::Info };
                Ok(self.report(level, reason.explain(&self.facts)))
            }
            Step::Refuse(reason) => {
                let error = match reason {
                    WaitReason::NoMajority => BootError::Fatal,
                    WaitReason::Removed => BootError::Removed,
                    _ => BootError::Failed,
                };
                Err(error(reason.explain(&self.facts).to_string()))
            }
            Step::StartOver | Step::Withdraw { .. } => unreachable!("only a running node gives way"),
        }
    }

    async fn fetch(&mut self, mut donors: Vec<Donor>) -> Result<Outcome, BootError> {
        let need = self.need.clone().expect("only a known need allows a fetch");
        let (me, log) = need.kept.as_ref().expect("only a node that keeps its id fetches");
        self.take_turns(&mut donors);
        self.wait("copying the state from another member to repair this node".into());
        let search = self.donor_search.advance(self.options, me, &donors, |applied| log.continues(applied));
        let fetched = match self.port.during(search).await? {
            Progress::Offered(offer) => {
                self.port.during(fetch_snapshot(self.options, self.dir()?, &need, offer)).await?
            }
            Progress::Pending => return Ok(Outcome::Waits),
            Progress::Failed(error) => Err(error),
        };
        match fetched {
            Ok(()) => return Ok(Outcome::Changed),
            Err(error) => log::warn!("cannot copy the state: {error}"),
        }
        self.failed_fetches += 1;
        if let Directory::Damaged { may_fetch, .. } = &mut self.facts.directory {
            *may_fetch = self.failed_fetches < FETCH_ROUNDS_MAX;
        }
        self.port.during(sleep(FETCH_PAUSE)).await;
        Ok(Outcome::Waits)
    }

    /// After a transfer has failed, another donor is asked first.
    fn take_turns(&self, donors: &mut [Donor]) {
        donors.rotate_left(self.failed_fetches % donors.len().max(1));
    }

    fn set_aside(&self) -> Result<Outcome, BootError> {
        let dir = self.dir()?;
        if let Some(need) = &self.need {
            quarantine::mark(dir, Reason::Damaged(need.reason.clone()))?;
        }
        settle(dir, None)?;
        quarantine::set_aside(dir, &self.options.name, &self.given_peers)?;
        log::warn!("rebuilding this node under a new id; its old data is in {QUARANTINED}/");
        Ok(Outcome::Changed)
    }

    async fn propose(&mut self, proposal: Proposal) -> Result<Outcome, BootError> {
        let plan = match self.port.during(self.formation.propose(&proposal.voters)).await {
            Ok(plan) => plan,
            Err(reason) => return Ok(self.wait_for_plan(&reason)),
        };
        if self.facts.me.has_data() {
            self.wait("restoring the data of the new cluster".into());
            let restore = stage::restore(self.options, self.dir()?, self.facts.me.clone(), proposal);
            return self.port.during(restore).await.map(|()| Outcome::Changed);
        }
        self.identity.found(plan.clone());
        self.save()?;
        self.formation.tell_founders(&plan);
        Ok(Outcome::IsMember { founding: true })
    }

    async fn copy(&mut self, member: Identity, mut donors: Vec<Donor>) -> Result<Outcome, BootError> {
        if self.options.node.data_dir.is_none() {
            return Ok(self.wait("waiting for the nodes with a data directory to elect a leader".into()));
        }
        drop(self.take_stores().await?);
        self.take_turns(&mut donors);
        self.wait("copying the data from another member".into());
        let search = self.donor_search.advance(self.options, &member, &donors, |_| true);
        let copied = match self.port.during(search).await? {
            Progress::Offered(offer) => {
                self.port.during(stage::copy(self.options, self.dir()?, member, offer)).await?
            }
            Progress::Pending => return Ok(Outcome::Waits),
            Progress::Failed(error) => Err(error),
        };
        let Err(error) = copied else { return Ok(Outcome::Changed) };
        log::warn!("cannot copy the data: {error} (retrying)");
        self.failed_fetches += 1;
        Ok(Outcome::Waits)
    }

    /// The port does not answer meanwhile, so that the first call of the leader waits for consensus.
    async fn join(&mut self, cluster_id: String, member: &str) -> Result<Outcome, BootError> {
        let since = self.conflict_since.take().unwrap_or_else(Instant::now);
        let is_conflict_final = since.elapsed() >= CONFLICT_WAIT_MAX;
        let join = Join { options: self.options, me: &self.facts.me, cluster_id: &cluster_id, member };
        let reason = match join.ask(&self.formation.link).await {
            Ok(id) => {
                (self.identity.cluster_id, self.identity.node_id) = (Some(cluster_id), Some(id));
                self.save()?;
                self.options.node.data_dir.as_deref().map_or(Ok(()), finish_join)?;
                if !self
                    .facts
                    .clusters()
                    .any(|(_, cluster)| cluster.find_instance(&self.identity.instance).is_some())
                {
                    self.options.note_unused_restore("a peer belongs to a cluster, which this node joins");
                }
                return Ok(Outcome::IsMember { founding: false });
            }
            Err(JoinRefusal::Temporary(reason)) => reason,
            Err(JoinRefusal::Conflict(reason)) if !is_conflict_final => {
                self.conflict_since = Some(since);
                reason
            }
            Err(JoinRefusal::Conflict(reason) | JoinRefusal::Permanent(reason)) => {
                return Err(BootError::Failed(format!("cannot join through {member}: {reason}")));
            }
        };
        // Another member may be able to do it.
        self.given_peers.sort_by_key(|peer| peer == member);
        Ok(self.wait(format!("waiting to join through {member}: {reason}")))
    }

    /// Does what `vaultdb recover` does, unless the node is alone and in service already.
    async fn force(&mut self) -> Result<Outcome, BootError> {
        let dir = self.dir()?.to_owned();
        let node = self.options.node.clone();
        let me = self.facts.me.clone();
        let force = move || {
            let survivor = Survivor::open(&dir, &me.name, node.store, node.log)?;
            let known = survivor.facts();
            if known.members.len() > 1
                || known.damage.is_some()
                || known.begun.is_some()
                || OtherClusters::load(&dir).came_first.is_some()
            {
                let id = survivor.force_new_cluster(&me.addr, None)?;
                log::warn!("this node is now the only member of the new cluster {id}; writes that it had not received are lost");
            }
            Ok::<_, BootError>(())
        };
        spawn_blocking(force).await??;
        record_force(self.options).map(|()| Outcome::Changed)
    }

    fn wait(&mut self, situation: String) -> Outcome {
        self.report(Level::Info, Notice::of_progress(situation))
    }

    fn wait_for_plan(&mut self, reason: &str) -> Outcome {
        self.report(Level::Info, Notice::of_plan(reason))
    }

    fn report(&mut self, level: Level, notice: Notice) -> Outcome {
        log::log!(level, "{notice}");
        if self.options.notice.send_replace(Some(notice.clone())) != Some(notice) {
            self.unchanged_since = Instant::now();
        }
        Outcome::Waits
    }

    fn dir(&self) -> Result<&'a Path, BootError> {
        let in_memory = || BootError::Failed("this start needs a data directory: remove --inmem".into());
        self.options.node.data_dir.as_deref().ok_or_else(in_memory)
    }

    fn save(&mut self) -> Result<(), BootError> {
        self.is_saved = true;
        self.options.node.data_dir.as_deref().map_or(Ok(()), |dir| Ok(self.identity.save(dir)?))
    }

    async fn take_stores(&mut self) -> Result<Option<Stores>, BootError> {
        match self.opening.take() {
            Some(opening) => Ok(Some(opening.await??)),
            None => Ok(None),
        }
    }
}

/// Asks a member to admit this node.
struct Join<'a> {
    options: &'a BootOptions,
    me: &'a Newcomer,
    cluster_id: &'a str,
    member: &'a str,
}

impl Join<'_> {
    /// Returns the id of this node. A member with an HTTP port admits nodes only there.
    async fn ask(&self, link: &Link) -> Result<NodeId, JoinRefusal> {
        match self.options.node.mode {
            NodeMode::Native => self.over_http().await,
            NodeMode::Etcd => self.over_raft(link).await,
        }
    }

    async fn over_http(&self) -> Result<NodeId, JoinRefusal> {
        let Newcomer { name, instance, addr, versions, .. } = self.me.clone();
        let client = self.options.client(JOIN_TIMEOUT, None);
        let status = client.with_timeout(STATUS_TIMEOUT).status(self.member).await;
        let cluster = status.map_err(|error| JoinRefusal::Temporary(error.kind.to_string()))?.cluster;
        self.check_cluster(&cluster.id)?;
        let version = cluster.version;
        if !versions.support(version) {
            return Err(JoinRefusal::Permanent(format!(
                "the cluster has version {version}, but this release supports versions {versions}: start a release that \
                 supports version {version}"
            )));
        }
        let learner = self.options.learner;
        let request = JoinRequest {
            name,
            addr: addr.raft,
            http_addr: addr.http,
            instance: Some(instance),
            learner,
            versions,
        };
        let joined = client.join(self.member, &request).await.map_err(|error| match error.kind {
            ErrorKind::Status { status: 409, message, .. } => JoinRefusal::Conflict(message),
            other => JoinRefusal::Temporary(other.to_string()),
        })?;
        // Another node may listen there by now.
        self.check_cluster(&joined.cluster_id).map(|()| joined.id)
    }

    async fn over_raft(&self, link: &Link) -> Result<NodeId, JoinRefusal> {
        let Newcomer { name, instance, addr, versions, .. } = self.me.clone();
        // The cluster knows whether the member was added as a learner.
        let request = api::JoinRequest {
            name,
            addr,
            instance: Some(instance),
            stays_learner: false,
            versions: Some(versions),
        };
        let join = PeerJoin { request, cluster_id: Some(self.cluster_id.to_owned()), is_founder: false };
        match ask(JOIN_TIMEOUT, link, self.member, FormCall::Join(join))
            .await
            .map_err(JoinRefusal::Temporary)?
        {
            FormAnswer::Joined(reply) => Ok(reply.id),
            FormAnswer::NotJoined(refusal) => Err(refusal),
            _ => Err(JoinRefusal::Temporary("it belongs to no cluster yet".into())),
        }
    }

    fn check_cluster(&self, found: &str) -> Result<(), JoinRefusal> {
        match found {
            _ if found == self.cluster_id => Ok(()),
            "" => Err(JoinRefusal::Temporary("it is starting".into())),
            _ => Err(JoinRefusal::Temporary(format!(
                "it belongs to cluster \"{found}\", not to \"{}\"",
                self.cluster_id
            ))),
        }
    }
}
