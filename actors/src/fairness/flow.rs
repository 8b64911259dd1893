//! Whose work a task is doing. A port wraps the tasks of each connection once, so no handler has to pass that on.

use std::cell::RefCell;
use std::future::Future;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::Duration;

use vaultdb_kv::Principal;

use super::callers::{Account, Callers, Holder};
use super::cost::KEY_COST;
use super::trace::Trace;

/// Work that has waited this long for its turn is reported as delayed.
const DELAYED_FROM: Duration = Duration::from_millis(10);

tokio::task_local! {
    static TASK: Task;
}

struct Task {
    connection: Option<Rc<ClientConnection>>,
    flow: RefCell<Flow>,
    trace: RefCell<Trace>,
}

/// The requests of one caller on one connection. The default is the node's own work, which takes turns like one more caller.
#[derive(Debug, Clone, Default)]
pub struct Flow(Option<Arc<ClientFlow>>);

#[derive(Debug)]
struct ClientFlow {
    holder: Holder,
    caller: Arc<Account>,
    last_scan_cost: AtomicU64,
}

impl Flow {
    pub(super) fn of(caller: Arc<Account>) -> Self {
        Self(Some(Arc::new(ClientFlow { holder: Holder::default(), caller, last_scan_cost: 0.into() })))
    }

    pub fn current() -> Self {
        TASK.try_with(|task| task.flow.borrow().clone()).unwrap_or_default()
    }

    /// Lets another task do a part of this flow's work.
    pub(crate) fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        TASK.scope(Task { connection: None, flow: self.into(), trace: RefCell::default() }, work)
    }

    pub fn caller_name(&self) -> Option<&str> {
        self.0.as_ref().map(|flow| &*flow.caller.name)
    }

    /// Returns the caller and the connection.
    pub(super) fn holders(&self) -> Option<[&Holder; 2]> {
        self.0.as_ref().map(|flow| [&flow.caller.holder, &flow.holder])
    }

    pub(super) fn ids(&self) -> [u64; 2] {
        self.holders().map_or([0; 2], |holders| holders.map(|holder| holder.id))
    }

    pub(crate) fn count_cost(&self, cost: u64) {
        self.count(|account| &account.cost, cost);
    }

    pub(crate) fn count_wait(&self, waited: Duration) {
        if waited >= DELAYED_FROM {
            self.count(|account| &account.delayed, 1);
        }
    }

    /// The cost of a scan is known only at its end, so each one is expected to cost as much as the one before it.
    pub(crate) fn expected_scan_cost(&self) -> u64 {
        KEY_COST + self.0.as_ref().map_or(0, |flow| flow.last_scan_cost.load(Relaxed))
    }

    pub(crate) fn count_scan(&self, keys: u64) {
        self.count_cost(keys * KEY_COST);
        if let Some(flow) = &self.0 {
            flow.last_scan_cost.store(keys * KEY_COST, Relaxed);
        }
    }

    fn count(&self, counter: impl Fn(&Account) -> &AtomicU64, amount: u64) {
        if let Some(flow) = &self.0 {
            counter(&flow.caller).fetch_add(amount, Relaxed);
        }
    }
}

pub struct ClientConnection {
    callers: Arc<Callers>,
    address: IpAddr,
    /// Who sent its last request. That rarely changes.
    last: RefCell<Option<(Option<Principal>, Flow)>>,
}

impl ClientConnection {
    pub fn new(callers: Arc<Callers>, address: IpAddr) -> Rc<Self> {
        Rc::new(Self { callers, address, last: RefCell::default() })
    }

    /// Wraps a task that serves one request of this connection at a time.
    pub fn serve<F: Future>(self: Rc<Self>, task: F) -> impl Future<Output = F::Output> {
        TASK.scope(Task { connection: Some(self), flow: RefCell::default(), trace: RefCell::default() }, task)
    }

    fn flow_of(&self, principal: Option<&Principal>) -> Flow {
        let mut last = self.last.borrow_mut();
        last.take_if(|(known, _)| known.as_ref() != principal);
        let (_, flow) = last.get_or_insert_with(|| {
            let name = match principal {
                None | Some(Principal::Anyone) => self.address.to_canonical().to_string(),
                Some(principal) => principal.to_string(),
            };
            (principal.cloned(), Flow::of(self.callers.account(name)))
        });
        flow.clone()
    }
}

/// Counts a request, and makes the further work of this task its sender's. A sender without a name is known by its address.
pub fn attribute(principal: Option<&Principal>) {
    // Outside the tasks of a connection, the work stays the node's own.
    let _ = TASK.try_with(|task| {
        if let Some(connection) = &task.connection {
            let flow = connection.flow_of(principal);
            flow.count(|account| &account.requests, 1);
            task.flow.replace(flow);
        }
    });
}

/// Returns `None` outside the tasks of connections and flows.
pub(super) fn with_trace<T>(access: impl FnOnce(&mut Trace) -> T) -> Option<T> {
    TASK.try_with(|task| access(&mut task.trace.borrow_mut())).ok()
}

/// Counts that the request of this task has met a limit.
pub fn count_refusal() {
    Flow::current().count(|account| &account.refused, 1);
}
