//! `GET /v1/cluster`: the whole cluster as this node sees it, once or live.
//!
//! One task polls the members once a second for all watchers, and ends when nobody watches. Watchers take no permit
//! of ordinary requests, and end with the server. Rare background polls keep the last state of a member that fails
//! while nobody watches.

use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{sleep, sleep_until, timeout};
use vaultdb_actors::{ScanFrom, WorkerHandle};
use vaultdb_kv::limits::{LIST_BYTES_MAX, LIST_ITEMS_MAX};
use vaultdb_kv::{unix_ms, Consistency, DutyCycle, ListQuery, Need, PageRequest, Revision};

use crate::dashboard::member_reports::{poll, MemberReports, MemberView};
use crate::dashboard::traffic_history::TrafficHistory;
use crate::problem::{Code, Problem};
use crate::response::redaction::redact_cluster_view;
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Shared, Worker};

/// Clients that watch one node at once.
pub const WATCHERS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKGROUND_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Without an update for this time, the polling task is lost: the stream ends, and the client reconnects.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Updates that a slow watcher may miss before it gets a new snapshot.
const UPDATES_BEHIND_MAX: usize = 8;

const COUNT_TIMEOUT: Duration = Duration::from_millis(250);
/// Counting uses about 2 % of a core.
const DUTY_CYCLE: DutyCycle = DutyCycle { pause_factor: 50, pause_max: COUNT_TIMEOUT.saturating_mul(50) };

/// Connects the polling task with the watchers of all workers.
#[derive(Debug)]
pub(crate) struct Hub {
    state: Mutex<State>,
    updates: broadcast::Sender<Update>,
    background: Once,
}

/// The event of one round, which is encoded once for all watchers.
#[derive(Debug, Clone)]
struct Update {
    for_operators: Bytes,
    for_monitors: Bytes,
}

#[derive(Debug, Default)]
struct State {
    watchers: usize,
    is_polling: bool,
    /// The running task has completed a round, so `reports` and `keys` are current.
    is_current: bool,
    reports: MemberReports,
    keys: Option<KeyCount>,
}

impl Default for Hub {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            updates: broadcast::Sender::new(UPDATES_BEHIND_MAX),
            background: Once::new(),
        }
    }
}

impl Hub {
    fn state(&self) -> MutexGuard<'_, State> {
        // A panic while merging loses at worst a part of that round.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) async fn cluster(
    worker: &Rc<Worker>,
    history: &Arc<TrafficHistory>,
    hub: &Arc<Hub>,
    call: Call<'_>,
) -> Result<Reply, Problem> {
    call.params()?;
    let is_stream = call.wants_stream(Media::EventStream)?;
    let media = if is_stream { Media::EventStream } else { Media::Json };
    if call.is_head() {
        return Ok(Reply::new(media, Content::Omitted));
    }
    let mut watcher = watch(worker, history, hub, call.caller.may(&Need::Operator))?;
    if is_stream {
        return Ok(Reply::new(media, watcher.into_content()));
    }
    if !watcher.wait_for_reports().await {
        return Err(Problem::new(Code::Starting, "the node is starting or stopping"));
    }
    Ok(match watcher.is_operator {
        true => Reply::json(&watcher.snapshot()),
        false => Reply::json(&watcher.snapshot().redacted()),
    })
}

/// Starts the polling task if necessary.
///
/// # Errors
/// 429 `overloaded` at [`WATCHERS_MAX`].
fn watch(
    worker: &Rc<Worker>,
    history: &Arc<TrafficHistory>,
    hub: &Arc<Hub>,
    is_operator: bool,
) -> Result<Watcher, Problem> {
    let mut state = hub.state();
    if state.watchers >= WATCHERS_MAX {
        let detail = format!("{WATCHERS_MAX} clients watch this node already");
        return Err(Problem::new(Code::Overloaded, detail).with_limit(WATCHERS_MAX as u64));
    }
    state.watchers += 1;
    let updates = hub.updates.subscribe();
    start_polling(worker, history, hub, &mut state);
    let has_reports = state.is_current;
    Ok(Watcher {
        hub: Arc::clone(hub),
        shared: Arc::clone(&worker.shared),
        updates,
        has_reports,
        is_operator,
    })
}

/// Without watchers, the task ends after one round.
fn start_polling(worker: &Rc<Worker>, history: &Arc<TrafficHistory>, hub: &Arc<Hub>, state: &mut State) {
    if !state.is_polling {
        (state.is_polling, state.is_current) = (true, false);
        let guard = PollingGuard { hub: Arc::clone(hub), has_ended: false };
        actix_web::rt::spawn(keep_polling(Rc::clone(worker), Arc::clone(history), guard));
    }
}

/// Runs on the first worker that calls it, until that worker ends.
pub(crate) fn poll_in_background(worker: &Rc<Worker>, history: &Arc<TrafficHistory>, hub: &Arc<Hub>) {
    hub.background.call_once(|| {
        let (worker, history, hub) = (Rc::downgrade(worker), Arc::clone(history), Arc::clone(hub));
        actix_web::rt::spawn(async move {
            loop {
                sleep(BACKGROUND_POLL_INTERVAL).await;
                let Some(worker) = worker.upgrade() else { return };
                start_polling(&worker, &history, &hub, &mut hub.state());
            }
        });
    });
}

/// Lets the next watcher start a new polling task, however this one ends.
struct PollingGuard {
    hub: Arc<Hub>,
    /// `is_polling` was cleared already.
    has_ended: bool,
}

impl Drop for PollingGuard {
    fn drop(&mut self) {
        if !self.has_ended {
            self.hub.state().is_polling = false;
        }
    }
}

async fn keep_polling(worker: Rc<Worker>, history: Arc<TrafficHistory>, mut guard: PollingGuard) {
    let hub = Arc::clone(&guard.hub);
    let mut counter = KeyCounter::default();
    loop {
        let next = Instant::now() + POLL_INTERVAL;
        let is_watched = hub.state().watchers > 0;
        let keys = if is_watched { counter.recent(&worker.node).await } else { None };
        // Members report at the start of a round. One that hangs delays only its end.
        let polled_ms = unix_ms();
        let round = poll(&worker, &history, |name| hub.state().reports.known(name)).await;
        let time_ms = unix_ms();
        let frame = {
            let mut state = hub.state();
            let nodes = state.reports.merge(round, polled_ms);
            if state.watchers == 0 {
                // Under the same lock, so that a watcher who comes now starts a new task.
                state.is_polling = false;
                guard.has_ended = true;
                return;
            }
            (state.is_current, state.keys) = (true, keys);
            Frame { gathered_by: &worker.shared.options.node_name, time_ms, keys, nodes }
        };
        let update = Update {
            for_operators: event("update", &frame),
            for_monitors: event("update", &frame.redacted()),
        };
        // Fails without watchers, which the next round notices.
        let _ = hub.updates.send(update);
        sleep_until(next.into()).await;
    }
}

#[derive(Debug, Serialize)]
struct Frame<'a> {
    gathered_by: &'a str,
    time_ms: u64,
    keys: Option<KeyCount>,
    nodes: Vec<MemberView>,
}

impl Frame<'_> {
    fn redacted(&self) -> Value {
        let mut view = serde_json::to_value(self).expect("plain data always serializes");
        redact_cluster_view(&mut view);
        view
    }
}

/// A server-sent event. JSON has no line breaks, so it is one line of data.
fn event(name: &str, frame: &impl Serialize) -> Bytes {
    let json = serde_json::to_string(frame).expect("plain data always serializes");
    format!("event: {name}\ndata: {json}\n\n").into()
}

/// A client of `/v1/cluster`, counted until it is dropped.
struct Watcher {
    hub: Arc<Hub>,
    shared: Arc<Shared>,
    updates: broadcast::Receiver<Update>,
    has_reports: bool,
    is_operator: bool,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.hub.state().watchers -= 1;
    }
}

impl Watcher {
    fn snapshot(&self) -> Frame<'_> {
        let state = self.hub.state();
        let (keys, nodes) = (state.keys, state.reports.all());
        Frame { gathered_by: &self.shared.options.node_name, time_ms: unix_ms(), keys, nodes }
    }

    /// Waits for the first round; `false` if there will be none.
    async fn wait_for_reports(&mut self) -> bool {
        if !self.has_reports {
            self.has_reports = self.next_update().await.is_some();
        }
        self.has_reports
    }

    fn into_content(self) -> Content {
        Content::stream(stream::unfold((self, false), |(mut watcher, has_snapshot)| async move {
            let event = watcher.next_event(has_snapshot).await?;
            Some((Ok(event), (watcher, true)))
        }))
    }

    /// A snapshot first, and again if updates were missed; otherwise the next update.
    async fn next_event(&mut self, has_snapshot: bool) -> Option<Bytes> {
        if has_snapshot {
            if let Ok(update) = self.next_update().await? {
                return Some(if self.is_operator { update.for_operators } else { update.for_monitors });
            }
        } else if !self.wait_for_reports().await {
            return None;
        }
        Some(match self.is_operator {
            true => event("snapshot", &self.snapshot()),
            false => event("snapshot", &self.snapshot().redacted()),
        })
    }

    /// `None` if the server stops or the polling task is lost.
    async fn next_update(&mut self) -> Option<Result<Update, RecvError>> {
        let Self { shared, updates, .. } = self;
        tokio::select! {
            () = shared.stop.wait() => None,
            update = timeout(UPDATE_TIMEOUT, updates.recv()) => update.ok(),
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize)]
struct KeyCount {
    count: usize,
    revision: Revision,
}

/// Counts the keys of a small store. RocksDB's estimate counts recent overwrites as keys, so it is worst there.
#[derive(Debug, Default)]
struct KeyCounter {
    last: Option<KeyCount>,
    paused_until: Option<Instant>,
}

impl KeyCounter {
    /// A recent count; `None` if the keys do not fit into one page of a listing, or the store does not answer.
    async fn recent(&mut self, node: &WorkerHandle) -> Option<KeyCount> {
        let started = Instant::now();
        let is_current = self.last.is_some_and(|last| last.revision == node.revision());
        if !is_current && self.paused_until.is_none_or(|until| started >= until) {
            self.last = count(node, started + COUNT_TIMEOUT).await;
            self.paused_until = Some(Instant::now() + DUTY_CYCLE.pause_after(started.elapsed()));
        }
        self.last
    }
}

async fn count(node: &WorkerHandle, deadline: Instant) -> Option<KeyCount> {
    let request = PageRequest {
        // With values: the store reads them anyway, and only then does `bytes_max` limit that work.
        query: ListQuery::default(),
        after: None,
        items_max: LIST_ITEMS_MAX,
        bytes_max: LIST_BYTES_MAX,
        encode: |_, _| {},
    };
    let (listing, page) =
        node.scan(ScanFrom::Now(Consistency::Stale.into()), request, deadline).await.ok()?;
    page.next.is_none().then(|| KeyCount { count: page.items, revision: listing.revision() })
}
