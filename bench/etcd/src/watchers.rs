//! One watch on each node, and the moment at which all of them have a write. A revision identifies a write.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;

use etcd_client::{WatchOptions, WatchStream};
use vaultdb_bench::{Plan, Stats, Window};

use crate::connection::connect;

/// The answer to a write and its events arrive in any order.
#[derive(Default)]
struct Delivery {
    /// Known from the answer on.
    started: Option<Instant>,
    events: usize,
    last_event: Option<Instant>,
}

pub struct Deliveries {
    watchers: usize,
    by_revision: HashMap<i64, Delivery>,
    /// Acknowledged writes that a watcher still lacks.
    pub backlog: usize,
    /// From the start of a write to its last event.
    pub stats: Stats,
    /// Why a watch ended.
    pub failure: Option<String>,
}

impl Deliveries {
    fn new(watchers: usize, window: Window) -> Self {
        Self { watchers, by_revision: HashMap::new(), backlog: 0, stats: Stats::new(window), failure: None }
    }

    pub fn add_answer(&mut self, revision: i64, started: Instant) {
        self.backlog += 1;
        self.update(revision, |delivery| delivery.started = Some(started));
    }

    fn add_event(&mut self, revision: i64, at: Instant) {
        self.update(revision, |delivery| {
            delivery.events += 1;
            delivery.last_event = Some(at);
        });
    }

    fn update(&mut self, revision: i64, change: impl FnOnce(&mut Delivery)) {
        let delivery = self.by_revision.entry(revision).or_default();
        change(delivery);
        if let Delivery { started: Some(started), events, last_event: Some(last_event) } = *delivery {
            if events == self.watchers {
                self.stats.add_success(started, last_event);
                self.by_revision.remove(&revision);
                self.backlog -= 1;
            }
        }
    }
}

/// Returns once every node has confirmed its watch. Each watch has a connection of its own.
pub async fn open(plan: &Plan, prefix: &str) -> Result<Vec<WatchStream>, String> {
    let mut streams = Vec::new();
    for endpoint in &plan.endpoints {
        let mut client = connect(plan, endpoint).await?;
        // A watch begins at its node's revision. Without this read, a node that lags would report earlier writes.
        client.get(prefix, None).await.map_err(|error| error.to_string())?;
        let mut client = client.watch_client().max_decoding_message_size(usize::MAX);
        let options = WatchOptions::new().with_prefix().with_prev_key();
        let mut stream = client.watch(prefix, Some(options)).await.map_err(|error| error.to_string())?;
        match tokio::time::timeout(plan.request_timeout, stream.message()).await {
            Ok(Ok(Some(answer))) if answer.created() && !answer.canceled() => streams.push(stream),
            other => return Err(format!("{endpoint} did not create the watch: {other:?}")),
        }
    }
    Ok(streams)
}

/// Reads the streams until the process ends.
pub fn follow(streams: Vec<WatchStream>, window: Window) -> Rc<RefCell<Deliveries>> {
    let deliveries = Rc::new(RefCell::new(Deliveries::new(streams.len(), window)));
    for stream in streams {
        let deliveries = Rc::clone(&deliveries);
        tokio::task::spawn_local(async move {
            let failure = read(stream, &deliveries).await;
            deliveries.borrow_mut().failure = Some(failure);
        });
    }
    deliveries
}

/// Returns why the watch ended.
async fn read(mut stream: WatchStream, deliveries: &RefCell<Deliveries>) -> String {
    loop {
        let answer = match stream.message().await {
            Ok(Some(answer)) if !answer.canceled() => answer,
            other => return format!("a watch ended: {other:?}"),
        };
        let now = Instant::now();
        for event in answer.events() {
            match (event.kv(), event.prev_kv()) {
                (Some(new), Some(old)) if new.value().len() == old.value().len() => {
                    deliveries.borrow_mut().add_event(new.mod_revision(), now);
                }
                _ => return "an event lacks its value or the previous one".to_owned(),
            }
        }
    }
}
