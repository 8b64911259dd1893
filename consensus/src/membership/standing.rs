//! Finds out whether this node has founded a second cluster: it was started empty at the address of another cluster's member.
//!
//! Invariant: only a cluster that empty nodes have founded can be a second one. Calls alone only make its only member unready. A
//! member withdraws its keys once `bootstrap::give_way` has verified them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use tokio::sync::{watch, Mutex, Notify};
use uuid::Uuid;
use vaultdb_kv::{unix_ms, Revision};

use crate::cluster_id::{is_younger, was_founded};
use crate::context::Context;
use crate::options::NodeMode;
use crate::other_clusters::OtherClusters;
use crate::tasks::spawn_blocking;
use crate::transport::callers::Callers;
use crate::transport::foreign_calls::{ForeignCaller, ForeignCalls};
use crate::transport::hello::Hello;
use crate::transport::peer_table::OtherCluster;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Of a store in which no key was ever written.
const EMPTY_REVISION: Revision = 1;
/// Clients may write to a new cluster before the first call of the old one, which comes within this time.
const FIRST_CALL_MAX: Duration = Duration::from_secs(1);

/// How this node's cluster relates to others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SplitBrainStatus {
    pub cluster_id: String,
    /// The cluster from which it was restored or recovered. Only the node on which that was done knows.
    pub replaces: Option<String>,
    /// Who keeps calling this node as a member of another cluster.
    pub called_by: Option<ForeignCaller>,
    /// That cluster is the one that clients mean.
    pub is_second: bool,
    /// It has a leader and lists all members. This node serves no keys until an operator has chosen between the two.
    pub has_withdrawn: bool,
    pub other_peer: Option<OtherCluster>,
    pub mode: NodeMode,
}

impl SplitBrainStatus {
    /// What the operator of a second cluster can do.
    pub fn ways_out(&self) -> String {
        let save = match self.mode {
            NodeMode::Native => "vaultdb backup save",
            NodeMode::Etcd => "etcdctl snapshot save",
        };
        let (reset, peers, force) =
            (self.mode.how_to_reset(), self.mode.how_to_name_peers(), self.mode.how_to_force());
        format!(
            "To return the node to that cluster, save its keys with `{save}`, stop it, and {reset} and {peers}. \
             To keep the new cluster, stop the node and {force}"
        )
    }
}

pub struct StandingWatch {
    context: Arc<Context>,
    data_dir: Option<PathBuf>,
    /// It created its cluster by itself. The ids of releases before 0.7.0 do not tell that.
    is_founder: bool,
    /// When the process started, if the store was empty then.
    started_empty: Option<Instant>,
    calls: ForeignCalls,
    pub callers: Callers,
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
            started_empty: is_empty(&context).then(Instant::now),
            context,
            data_dir,
            is_founder,
            calls: ForeignCalls::default(),
            callers: Callers::default(),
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
        let _ = self.current.subscribe().wait_for(|status| status.has_withdrawn).await;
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
        match self.find_first(&self.calls.recent(Instant::now())) {
            Some(_) => Err("it has bootstrapped a second cluster, and admits nobody".into()),
            None => Ok(()),
        }
    }

    /// A caller with another cluster secret gets no hello through.
    pub fn record_call(&self, hello: Option<&Hello>, is_proven: bool) {
        let cluster_id = hello.map(|hello| hello.cluster_id.clone());
        // The id is shown to operators and stored.
        if cluster_id.as_ref().is_some_and(|id| Uuid::try_parse(id).is_err()) {
            return;
        }
        let is_new = self.started_empty.is_some_and(|started| started.elapsed() < FIRST_CALL_MAX);
        let came_first = self.is_lone_founder() && (is_new || is_empty(&self.context));
        // A younger cluster has no claim on this one, even with the same secret.
        let own = &self.context.me.cluster_id;
        let is_proven = is_proven && !cluster_id.as_ref().is_some_and(|id| is_younger(id, own, unix_ms()));
        self.calls.record(ForeignCaller { cluster_id, is_proven, came_first }, Instant::now());
        self.callers.record(hello.and_then(|hello| hello.addr.as_deref()));
    }

    /// Gives way to that cluster, also after a restart.
    pub async fn withdraw(&self, cluster_id: String) {
        self.remember(|known| (known.came_first, known.has_withdrawn) = (Some(cluster_id), true)).await;
        self.update();
    }

    /// The copy lacks the later votes of the original. So it must not start when that is out of reach, either.
    pub async fn remember_original(&self, address: String) {
        self.remember(|known| known.original = Some(address)).await;
    }

    /// Runs for as long as consensus does.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.context.tick(CHECK_INTERVAL).await;
            self.update();
            let standing = self.current();
            let first = standing.called_by.as_ref().filter(|_| standing.is_second);
            if let Some(cluster_id) = first.and_then(|caller| caller.cluster_id.clone()) {
                self.remember(|known| known.came_first = Some(cluster_id)).await;
            }
        }
    }

    fn update(&self) {
        let callers = self.calls.lasting(Instant::now());
        let first = self.find_first(&callers);
        let remembered = self.remembered.read();
        let status = SplitBrainStatus {
            cluster_id: self.context.me.cluster_id.clone(),
            replaces: remembered.replaces.clone(),
            is_second: first.is_some(),
            called_by: first.or(callers.into_iter().next()),
            has_withdrawn: remembered.has_withdrawn,
            other_peer: self.context.peers.other_cluster(),
            mode: self.context.mode,
        };
        // Every open stream is a subscriber, so only a change is sent.
        if *self.current() != status {
            self.current.send_replace(status.into());
        }
    }

    /// The cluster that clients mean, if that is not this node's.
    fn find_first(&self, callers: &[ForeignCaller]) -> Option<ForeignCaller> {
        let OtherClusters { came_first, has_withdrawn, .. } = self.remembered.read().clone();
        if has_withdrawn {
            return Some(ForeignCaller { cluster_id: came_first, is_proven: true, came_first: true });
        }
        let (is_lone_founder, is_empty) = (self.is_lone_founder(), is_empty(&self.context));
        let own = Own { is_lone_founder, is_empty, came_first: came_first.as_deref() };
        callers.iter().find(|caller| own.is_second_to(caller)).cloned()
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

pub fn is_empty(context: &Context) -> bool {
    context.store.applied().revision <= EMPTY_REVISION
}

/// This node's cluster.
#[derive(Debug, Clone, Copy)]
struct Own<'a> {
    /// It was founded empty, and this node is its only member.
    is_lone_founder: bool,
    is_empty: bool,
    /// See [`OtherClusters::came_first`].
    came_first: Option<&'a str>,
}

impl Own<'_> {
    fn is_second_to(&self, caller: &ForeignCaller) -> bool {
        self.is_lone_founder
            && match caller.cluster_id.as_deref() {
                // The clients of such a cluster do not trust this node, so whoever writes here means this cluster.
                None => self.is_empty,
                id => caller.is_proven || caller.came_first || id == self.came_first,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_in_use_yields_only_to_proof_or_to_one_that_came_first() {
        let caller = |id: Option<&str>, is_proven, came_first| ForeignCaller {
            cluster_id: id.map(str::to_owned),
            is_proven,
            came_first,
        };
        let used = Own { is_lone_founder: true, is_empty: false, came_first: Some("old") };
        for (own, caller, is_second) in [
            (used, caller(Some("stray"), false, false), false),
            (used, caller(Some("old"), false, false), true),
            (used, caller(Some("early"), false, true), true),
            (used, caller(Some("proven"), true, false), true),
            (used, caller(None, false, true), false),
            (Own { came_first: None, ..used }, caller(None, false, false), false),
            (Own { is_empty: true, ..used }, caller(None, false, true), true),
        ] {
            assert_eq!(own.is_second_to(&caller), is_second, "{own:?}, {caller:?}");
            assert!(!Own { is_lone_founder: false, ..own }.is_second_to(&caller));
        }
    }
}
