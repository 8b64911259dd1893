//! Finds out whether this node has founded a second cluster: it was started empty at the address of another cluster's member.
//!
//! Invariant: no caller makes a second cluster of one that has several members, or that was restored or recovered. Nor does
//! a caller without the cluster secret, if the cluster had data before the calls began.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use uuid::Uuid;
use vaultdb_kv::Revision;

use crate::context::Context;
use crate::other_clusters::OtherClusters;
use crate::transport::foreign_calls::{ForeignCaller, ForeignCalls};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Of a store in which no key was ever written.
const EMPTY_REVISION: Revision = 1;
/// Clients may write to a new cluster before the first call of the old one, which comes within this time.
const FIRST_CALL_MAX: Duration = Duration::from_secs(1);

/// How this node's cluster relates to others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Standing {
    pub cluster_id: String,
    /// The cluster from which it was restored or recovered. Only the node on which that was done knows.
    pub replaces: Option<String>,
    /// Who keeps calling this node as a member of another cluster.
    pub called_by: Option<ForeignCaller>,
    /// That cluster is the one that clients mean.
    pub is_second: bool,
}

pub struct StandingWatch {
    context: Arc<Context>,
    data_dir: Option<PathBuf>,
    /// It created its cluster by itself, from an empty directory.
    founded_alone: bool,
    /// When the process started, if the store was empty then.
    started_empty: Option<Instant>,
    calls: ForeignCalls,
    remembered: OtherClusters,
    current: RwLock<Arc<Standing>>,
}

impl StandingWatch {
    pub fn new(context: Arc<Context>, data_dir: Option<PathBuf>, founded_alone: bool) -> Self {
        let remembered = data_dir.as_deref().map(OtherClusters::load).unwrap_or_default();
        let (cluster_id, replaces) = (context.me.cluster_id.clone(), remembered.replaces.clone());
        let current = RwLock::new(Arc::new(Standing { cluster_id, replaces, ..Standing::default() }));
        let started_empty = is_empty(&context).then(Instant::now);
        Self {
            context,
            data_dir,
            founded_alone,
            started_empty,
            calls: ForeignCalls::default(),
            remembered,
            current,
        }
    }

    pub fn current(&self) -> Arc<Standing> {
        self.current.read().clone()
    }

    /// `cluster_id`: `None` for a caller with another cluster secret.
    pub fn record_call(&self, cluster_id: Option<&str>, is_proven: bool) {
        // The id is shown to operators and stored.
        if cluster_id.is_some_and(|id| Uuid::try_parse(id).is_err()) {
            return;
        }
        let is_new = self.started_empty.is_some_and(|started| started.elapsed() < FIRST_CALL_MAX);
        let came_first = is_new || is_empty(&self.context);
        let caller = ForeignCaller { cluster_id: cluster_id.map(str::to_owned), is_proven, came_first };
        self.calls.record(caller, Instant::now());
    }

    /// Runs for as long as consensus does.
    pub async fn run(self: Arc<Self>) {
        let mut remembered = self.remembered.clone();
        loop {
            self.context.tick(CHECK_INTERVAL).await;
            let callers = self.calls.lasting(Instant::now());
            let own = Own {
                is_lone_founder: self.founded_alone && self.context.membership().nodes().count() == 1,
                is_empty: is_empty(&self.context),
                came_first: remembered.came_first.as_deref(),
            };
            let first = callers.iter().find(|caller| own.is_second_to(caller));
            let (is_second, called_by) = (first.is_some(), first.or(callers.first()).cloned());
            let standing = Standing { called_by, is_second, ..Standing::clone(&self.current()) };
            *self.current.write() = Arc::new(standing);
            let came_first = first.and_then(|caller| caller.cluster_id.clone());
            if came_first.is_some() && came_first != remembered.came_first {
                remembered.came_first = came_first;
                self.save(remembered.clone()).await;
            }
        }
    }

    /// Clients may write to this node meanwhile. After a restart, it would take the calls for stray ones.
    async fn save(&self, remembered: OtherClusters) {
        let Some(dir) = self.data_dir.clone() else { return };
        if let Ok(Err(e)) = tokio::task::spawn_blocking(move || remembered.save(&dir)).await {
            log::warn!("cannot record that this node has founded a second cluster: {e}");
        }
    }
}

fn is_empty(context: &Context) -> bool {
    context.store.applied().revision <= EMPTY_REVISION
}

/// This node's cluster.
#[derive(Debug, Clone, Copy)]
struct Own<'a> {
    /// This node created it from an empty directory, and is its only member.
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
