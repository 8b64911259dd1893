//! What the clients of the services share: the nodes, the ledger, and the newest revision in any answer.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use vaultdb_actors::WorkerHandle;
use vaultdb_kv::Revision;

use super::ledger::Ledger;
use crate::cluster::Cluster;
use crate::events::{check, fail};
use crate::random::Random;
use crate::scenario::Scenario;

/// The timeout that a node gets with a request.
pub const REQUEST_MS: u64 = 2_000;
/// A client waits this much longer. Then it goes on, although the node may still work on the request.
const PATIENCE_MS: u64 = 500;

pub struct Session {
    pub cluster: Rc<Cluster>,
    pub scenario: Scenario,
    ledger: RefCell<Ledger>,
    seen: Cell<Revision>,
    last_number: Cell<u64>,
    counts: RefCell<BTreeMap<&'static str, u64>>,
    stopped: Cell<bool>,
}

impl Session {
    pub fn new(cluster: Rc<Cluster>, scenario: Scenario) -> Self {
        let (seen, last_number, counts, stopped) = Default::default();
        Self { cluster, scenario, ledger: RefCell::new(Ledger::new()), seen, last_number, counts, stopped }
    }

    /// With all entries that are committed by now.
    pub fn ledger(&self) -> RefMut<'_, Ledger> {
        let mut ledger = self.ledger.borrow_mut();
        self.cluster.commits.take().into_iter().for_each(|commit| check(ledger.apply(commit)));
        ledger
    }

    /// A linearizable request that begins now must see this revision.
    pub fn seen(&self) -> Revision {
        self.seen.get()
    }

    /// A linearizable request was answered. `oldest`: [`seen`](Self::seen) when it began.
    pub fn answered(&self, what: &'static str, revision: Revision, oldest: Revision) {
        let current = self.ledger().revision();
        if !(oldest..=current).contains(&revision) {
            fail(&format!("{what}: revision {revision} is not between {oldest}, seen before, and {current}"));
        }
        self.seen.set(self.seen().max(revision));
        self.count(what);
    }

    /// Never 0, and never the same twice.
    pub fn number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    pub fn any_node(&self, random: &mut Random) -> usize {
        random.below(self.cluster.count() as u64) as usize
    }

    /// A duration in the time scale of the scenario.
    pub fn span(&self, ms: u64) -> Duration {
        Duration::from_millis(ms * self.scenario.time_scale)
    }

    pub async fn pause(&self, random: &mut Random, ms_max: u64) {
        sleep(self.span(random.between(1, ms_max.max(1)))).await;
    }

    /// Runs `work` on a node, with its deadline. `None` if the node does not respond.
    pub async fn call<T, F>(
        &self,
        node: usize,
        work: impl FnOnce(WorkerHandle, Instant) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        self.call_for(node, self.span(REQUEST_MS), work).await
    }

    /// Like [`call`](Self::call), with another timeout.
    pub async fn call_for<T, F>(
        &self,
        node: usize,
        limit: Duration,
        work: impl FnOnce(WorkerHandle, Instant) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let client = self.cluster.client(node)?;
        let asked = client.ask_worker(move |worker| work(worker, Instant::now() + limit));
        timeout(limit + self.span(PATIENCE_MS), asked).await.ok().flatten()
    }

    /// For the summary, which shows whether a scenario reaches what it is meant to test.
    pub fn count(&self, what: &'static str) {
        *self.counts.borrow_mut().entry(what).or_default() += 1;
    }

    pub fn summary(&self) -> String {
        Vec::from_iter(self.counts.borrow().iter().map(|(what, count)| format!("{what}: {count}"))).join(", ")
    }

    pub fn stop(&self) {
        self.stopped.set(true);
    }

    /// Whether all faults are over.
    pub fn is_stopped(&self) -> bool {
        self.stopped.get()
    }
}
