//! The task that keeps the standing of this node up to date, and gives way to the cluster to which the node belongs.
//!
//! Invariant: a check never waits for an inquiry, so a silent caller does not delay the status.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, Fuse, FusedFuture};
use futures::FutureExt;
use parking_lot::RwLock;
use tokio::sync::{watch, Mutex, Notify};
use uuid::Uuid;

use super::foreign_calls::{ForeignCaller, ForeignCalls};
use super::other_clusters::OtherClusters;
use super::status::{SplitBrainStatus, Standing};
use super::writes::is_empty;
use crate::cluster_id::was_founded;
use crate::context::Context;
use crate::tasks::spawn_blocking;
use crate::transport::callers::Callers;
use crate::transport::hello::Hello;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const INTRODUCTION_INTERVAL: Duration = Duration::from_secs(1);

/// Talks to the nodes of other clusters. The start of a node provides this, because it asks and decides in the same way.
pub trait Inquiry: Send + Sync {
    fn ask<'a>(&'a self, callers: &'a Callers) -> BoxFuture<'a, Verdict>;

    /// Tells the other members whom to ask. The older cluster cannot call a member that has a new address.
    fn introduce<'a>(&'a self, callers: &'a Callers) -> BoxFuture<'a, ()>;
}

pub enum Verdict {
    NoChange,
    Withdraw { cluster_id: String },
    StartOver,
}

pub struct StandingWatch {
    context: Arc<Context>,
    data_dir: Option<PathBuf>,
    /// This node created its cluster by itself. The ids of releases before 0.7.0 do not tell that.
    is_founder: bool,
    calls: ForeignCalls,
    pub callers: Callers,
    inquiry: OnceLock<Box<dyn Inquiry>>,
    /// Is notified when the node is to give up its unused cluster.
    pub starts_over: Notify,
    remembered: RwLock<OtherClusters>,
    saving: Mutex<()>,
    current: watch::Sender<Arc<SplitBrainStatus>>,
}

impl StandingWatch {
    pub fn new(context: Arc<Context>, data_dir: Option<PathBuf>, is_founder: bool) -> Self {
        let watch = Self {
            remembered: RwLock::new(data_dir.as_deref().map(OtherClusters::load).unwrap_or_default()),
            context,
            data_dir,
            is_founder,
            calls: ForeignCalls::default(),
            callers: Callers::default(),
            inquiry: OnceLock::new(),
            starts_over: Notify::new(),
            saving: Mutex::default(),
            current: watch::Sender::default(),
        };
        watch.update();
        watch
    }

    pub fn current(&self) -> Arc<SplitBrainStatus> {
        self.current.borrow().clone()
    }

    pub async fn withdrawn(&self) {
        // The channel cannot be closed while `self` holds its sender.
        let _ = self.current.subscribe().wait_for(|status| status.has_withdrawn()).await;
    }

    pub fn may_give_way(&self) -> bool {
        was_founded(&self.context.me.cluster_id) || self.is_lone_founder()
    }

    fn is_lone_founder(&self) -> bool {
        (self.is_founder || was_founded(&self.context.me.cluster_id))
            && self.context.membership().nodes().count() <= 1
    }

    /// A second member would make the mistake permanent, so a single call is enough to refuse it for a while.
    pub fn check_admits(&self) -> Result<(), String> {
        match self.judge(&self.calls.recent(Instant::now())) {
            Standing::Undisputed | Standing::Called(_) => Ok(()),
            Standing::Second(_) | Standing::Withdrawn(_) => {
                Err("it has bootstrapped a second cluster, and admits nobody".into())
            }
        }
    }

    /// A caller with another cluster secret gets no hello through.
    pub fn record_call(&self, hello: Option<&Hello>) {
        let cluster_id = hello.map(|hello| hello.cluster_id.clone());
        // The id is shown to operators and stored.
        if cluster_id.as_ref().is_some_and(|id| Uuid::try_parse(id).is_err()) {
            return;
        }
        self.calls.record(ForeignCaller { cluster_id }, Instant::now());
        self.callers.record(hello.and_then(|hello| hello.addr.as_deref()));
    }

    /// Without an inquiry, this node never gives way.
    pub fn inquire_with(&self, inquiry: Box<dyn Inquiry>) {
        self.inquiry.get_or_init(|| inquiry);
        self.callers.news.notify_one();
    }

    /// The copy lacks the later votes of the original. So it must not start when that is out of reach, either.
    pub async fn remember_original(&self, address: String) {
        self.remember(|known| known.original = Some(address)).await;
    }

    /// Runs for as long as consensus does.
    pub async fn run(self: Arc<Self>) {
        let mut inquiry = std::pin::pin!(Fuse::terminated());
        loop {
            let is_idle = inquiry.is_terminated();
            let verdict = tokio::select! {
                biased;
                verdict = &mut inquiry => Some(verdict),
                () = self.callers.news.notified(), if is_idle => None,
                () = self.context.tick(CHECK_INTERVAL) => None,
            };
            match verdict {
                Some(Verdict::StartOver) => return self.starts_over.notify_one(),
                Some(Verdict::Withdraw { cluster_id }) => self.withdraw(cluster_id).await,
                Some(Verdict::NoChange) => continue,
                None if is_idle => inquiry.set(self.inquire().fuse()),
                None => {}
            }
            // The callers may have lost their majority, so a lone founder does not wait for an inquiry to find their leader.
            if let Standing::Second(ForeignCaller { cluster_id: Some(first) }) =
                self.judge(&self.calls.lasting(Instant::now()))
            {
                self.withdraw(first).await;
            }
            self.update();
        }
    }

    async fn withdraw(&self, first_cluster_id: String) {
        let change = |known: &mut OtherClusters| {
            known.came_first = Some(first_cluster_id);
            known.has_withdrawn = true;
        };
        self.remember(change).await;
    }

    async fn inquire(&self) -> Verdict {
        let Self { context, callers, .. } = self;
        let Some(inquiry) = self.inquiry.get() else { return Verdict::NoChange };
        // A lone founder goes on asking, because it starts over if nobody has used it.
        if self.current().has_withdrawn() && !self.is_lone_founder() {
            inquiry.introduce(callers).await;
            context.tick(INTRODUCTION_INTERVAL).await;
            return Verdict::NoChange;
        }
        // A member that has given way already is a sign, too.
        let is_member =
            |address: &String| context.membership().nodes().any(|(_, node)| node.addr.raft == *address);
        let former_member = context.peers.other_cluster().map(|other| other.address).filter(is_member);
        callers.record(former_member.as_deref());
        if callers.recent().is_empty() || !self.may_give_way() {
            return Verdict::NoChange;
        }
        let verdict = inquiry.ask(callers).await;
        if matches!(verdict, Verdict::StartOver) {
            log::warn!(
                "this node belongs with {}: it gives up its own cluster, which is unused",
                callers.recent().join(", ")
            );
            inquiry.introduce(callers).await;
        }
        verdict
    }

    fn update(&self) {
        let standing = self.judge(&self.calls.lasting(Instant::now()));
        let status = SplitBrainStatus {
            cluster_id: self.context.me.cluster_id.clone(),
            replaces: self.remembered.read().replaces.clone(),
            standing,
            other_peer: self.context.peers.other_cluster(),
            mode: self.context.mode,
        };
        // Every open stream is a subscriber, so only a change is sent.
        if *self.current() != status {
            self.current.send_replace(status.into());
        }
    }

    fn judge(&self, callers: &[ForeignCaller]) -> Standing {
        let OtherClusters { came_first, has_withdrawn, .. } = self.remembered.read().clone();
        if has_withdrawn {
            return Standing::Withdrawn(ForeignCaller { cluster_id: came_first });
        }
        // Anyone can call without the cluster secret. The clients of such a caller do not trust this node, so whoever writes here means
        // this cluster.
        let counts = |caller: &&ForeignCaller| caller.cluster_id.is_some() || is_empty(&self.context);
        match callers.iter().filter(|_| self.is_lone_founder()).find(counts) {
            Some(first) => Standing::Second(first.clone()),
            None => callers.first().cloned().map_or(Standing::Undisputed, Standing::Called),
        }
    }

    /// The next process may be called by nobody, or take the calls for stray ones.
    async fn remember(&self, change: impl FnOnce(&mut OtherClusters)) {
        let _saving = self.saving.lock().await;
        let mut new = self.remembered.read().clone();
        change(&mut new);
        if new == *self.remembered.read() {
            return;
        }
        if let Some(dir) = self.data_dir.clone() {
            let new = new.clone();
            if let Ok(Err(e)) = spawn_blocking(move || new.save(&dir)).await {
                log::warn!("cannot record why this node must not serve: {e}");
            }
        }
        *self.remembered.write() = new;
    }
}
