//! The loads of a client that runs wild, in a closed loop. Those that read expect the keys of `--prefill`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use etcd_client::{
    Client, Compare, CompareOp, Error, GetOptions, LockOptions, SortOrder, SortTarget, Txn, TxnOp,
    WatchOptions,
};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use serde_json::{json, Value};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use vaultdb_bench::{cpu_time, key_name, Keys, Plan, Report, Stats, Window};

use crate::connection::{connect, error_name, PAUSE};

const SCANNED_KEYS: u64 = 10_000;
const SMALL_RANGE_KEYS: u64 = 10;
const WATCH_STREAMS: usize = 2_000;
const ROUND_MAX: Duration = Duration::from_secs(10);
/// The lease outlasts every run, and is revoked at the end.
const LEASE_SECONDS: i64 = 3_600;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Each client overwrites its key with random bytes
    Puts,
    /// A transaction that compares 10,000 keys and writes one
    Compares,
    /// All keys with their values
    Listings,
    /// The newest of 10,000 keys
    Sorts,
    /// A range of 10 keys
    Ranges,
    /// Puts that 2,000 watch streams receive. The rate is that at which they arrive
    Watchers,
    /// The same, but the next put waits until all streams have the last one
    Rounds,
    /// Put a key, read the first one, and delete that
    Queue,
    /// Take and release one lock
    Lock,
}

pub async fn measure(plan: &Plan, kind: Kind, channels: usize) -> Result<Value, String> {
    let mut connections = Vec::new();
    for endpoint in plan.endpoints.iter().cycle().take(channels) {
        connections.push(connect(plan, endpoint).await?);
    }
    let events = Rc::new(Events::default());
    if matches!(kind, Kind::Watchers | Kind::Rounds) {
        open_watches(&connections, &events).await.map_err(|error| error.to_string())?;
    }
    let begin = Instant::now() + plan.warmup;
    let window = Window { begin, end: begin + plan.duration };
    let (stats, sent) = (Rc::new(RefCell::new(Stats::new(window))), Rc::default());
    let mut tasks = Vec::new();
    for (number, client) in (0..plan.connections[0] as u64).zip(connections.iter().cycle()) {
        let mut value = vec![0; plan.value_bytes];
        Xoshiro256PlusPlus::seed_from_u64(number).fill_bytes(&mut value);
        let (keys, sent) = (Keys::new(&plan.keys, number), Rc::clone(&sent));
        let busy = Busy {
            kind,
            client: client.clone(),
            number,
            keys,
            key_count: plan.keys.count,
            value,
            sent,
            events: events.clone(),
        };
        tasks.push(spawn_local(busy.run(window, stats.clone())));
    }
    tokio::time::sleep_until(window.begin.into()).await;
    let (cpu_before, events_before) = (cpu_time(), events.count.get());
    tokio::time::sleep_until(window.end.into()).await;
    let (cpu, events) = (cpu_time().saturating_sub(cpu_before), events.count.get() - events_before);
    for task in tasks {
        task.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    }
    let mut report = json!(Report::new(plan, plan.connections[0], &stats.borrow(), 0, cpu));
    if kind == Kind::Watchers {
        report["requests_per_s"] = json!(events as f64 / WATCH_STREAMS as f64 / plan.duration.as_secs_f64());
    }
    Ok(report)
}

async fn open_watches(connections: &[Client], events: &Rc<Events>) -> Result<(), Error> {
    for client in connections.iter().cycle().take(WATCH_STREAMS) {
        let mut stream =
            client.watch_client().watch("busy/", Some(WatchOptions::new().with_prefix())).await?;
        stream.message().await?;
        let events = events.clone();
        spawn_local(async move {
            while let Ok(Some(answer)) = stream.message().await {
                events.add(answer.events().len());
            }
        });
    }
    Ok(())
}

/// What all watch streams have received.
#[derive(Default)]
struct Events {
    count: Cell<usize>,
    round_ended: Notify,
}

impl Events {
    fn add(&self, count: usize) {
        self.count.set(self.count.get() + count);
        if count > 0 && self.count.get().is_multiple_of(WATCH_STREAMS) {
            self.round_ended.notify_one();
        }
    }
}

/// One request in flight.
struct Busy {
    kind: Kind,
    client: Client,
    number: u64,
    keys: Keys,
    key_count: u64,
    value: Vec<u8>,
    /// By all clients together.
    sent: Rc<Cell<u64>>,
    events: Rc<Events>,
}

impl Busy {
    async fn run(mut self, window: Window, stats: Rc<RefCell<Stats>>) -> Result<(), Error> {
        let lease = match self.kind {
            Kind::Lock => self.client.lease_grant(LEASE_SECONDS, None).await?.id(),
            _ => 0,
        };
        while Instant::now() < window.end {
            let started = Instant::now();
            match self.request(lease).await {
                Ok(()) => stats.borrow_mut().add_success(started, Instant::now()),
                Err(error) => {
                    stats.borrow_mut().add_error(started, Instant::now(), &error_name(&error));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        if lease != 0 {
            self.client.lease_revoke(lease).await?;
        }
        Ok(())
    }

    async fn request(&mut self, lease: i64) -> Result<(), Error> {
        let own = format!("busy/{}", self.number);
        match self.kind {
            Kind::Puts | Kind::Watchers => self.client.put(own, self.value.clone(), None).await.map(drop),
            Kind::Rounds => {
                self.client.put(own, self.value.clone(), None).await?;
                let ended = tokio::time::timeout(ROUND_MAX, self.events.round_ended.notified()).await;
                ended.map_err(|_| Error::WatchError("a stream lacks an event".into()))
            }
            Kind::Compares => {
                let all_exist =
                    Compare::version(key_name(0), CompareOp::Greater, 0).with_range(key_name(SCANNED_KEYS));
                let txn = Txn::new().when([all_exist]).and_then([TxnOp::put(own, self.value.clone(), None)]);
                expect(self.client.txn(txn).await?.succeeded())
            }
            Kind::Listings => self.read(0, self.key_count, GetOptions::new()).await,
            Kind::Sorts => {
                let newest = GetOptions::new().with_sort(SortTarget::Mod, SortOrder::Descend).with_limit(1);
                self.read(0, SCANNED_KEYS, newest).await
            }
            Kind::Ranges => {
                let first = self.keys.draw() / SMALL_RANGE_KEYS * SMALL_RANGE_KEYS;
                self.read(first, SMALL_RANGE_KEYS, GetOptions::new()).await
            }
            Kind::Queue => self.pass_through_queue().await,
            Kind::Lock => {
                let held = self.client.lock("lock", Some(LockOptions::new().with_lease(lease))).await?;
                self.client.unlock(held.key()).await.map(drop)
            }
        }
    }

    async fn read(&self, first: u64, count: u64, options: GetOptions) -> Result<(), Error> {
        let mut client = self.client.kv_client().max_decoding_message_size(usize::MAX);
        let answer = client.get(key_name(first), Some(options.with_range(key_name(first + count)))).await?;
        expect(answer.count().cast_unsigned() == count)
    }

    /// Several clients may read the same first key, so the queue grows.
    async fn pass_through_queue(&mut self) -> Result<(), Error> {
        let last = format!("queue/{:012}", self.sent.replace(self.sent.get() + 1));
        self.client.put(last, self.value.clone(), None).await?;
        let first = self.client.get("queue/", Some(GetOptions::new().with_prefix().with_limit(1))).await?;
        match first.kvs().first() {
            Some(first) => self.client.delete(first.key(), None).await.map(drop),
            None => Ok(()),
        }
    }
}

fn expect(is_right: bool) -> Result<(), Error> {
    is_right.then_some(()).ok_or_else(|| Error::InvalidArgs("the store lacks the keys of --prefill".into()))
}
