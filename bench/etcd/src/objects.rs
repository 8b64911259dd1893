//! A load like that of a Kubernetes API server: conditional updates of objects of four sizes, while a watch on each
//! node follows all of them. A write counts once every watch has it.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, KvClient, Txn, TxnOp, TxnOpResponse};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::{json, Value};
use tokio::task::JoinSet;
use vaultdb_bench::{cpu_time, digits, Plan, Report, Stats, Window};

use crate::connection::{connect_all, error_name, open_window, write, PAUSE};
use crate::watchers::{self, Deliveries};

struct Kind {
    name: &'static str,
    keys: usize,
    value_bytes: usize,
    write_percent: u32,
}

const KINDS: [Kind; 4] = [
    Kind { name: "leases", keys: 5_000, value_bytes: 870, write_percent: 67 },
    Kind { name: "events", keys: 10_000, value_bytes: 1_000, write_percent: 10 },
    Kind { name: "pods", keys: 20_000, value_bytes: 8_000, write_percent: 20 },
    Kind { name: "nodes", keys: 5_000, value_bytes: 20_000, write_percent: 3 },
];
const PREFIX: &str = "/registry/";
/// Far fewer than the keys of a kind, so that a client soon draws a key that no other one is writing.
const CLIENTS_MAX: usize = 2_000;
/// 1 MB of the largest objects. etcd accepts 1.5 MiB.
const CREATE_PAIRS: usize = 50;
/// Values consist of random pieces of this size, each of which occurs twice.
const PIECE_BYTES: usize = 32;
/// Writers pause while watchers lack this many acknowledged writes, so the measured rate can be sustained.
const BACKLOG_MAX: usize = 2_048;
const BACKLOG_POLL: Duration = Duration::from_millis(1);
/// After the measured time, for writes that are overdue and for the last events.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(20);

/// The last known `mod_revision` by kind and key.
type Revisions = Vec<Vec<i64>>;
/// In place of the revision of a key while a client writes it.
const TAKEN: i64 = -1;

struct Run {
    window: Window,
    /// Of an open loop: when its first write is due, and the writes per second.
    schedule: Option<(Instant, u64)>,
    started_writes: Cell<u64>,
    revisions: RefCell<Revisions>,
    answers: RefCell<Stats>,
    deliveries: Rc<RefCell<Deliveries>>,
}

/// The latencies of the report end with the answer, and `watch_delay_us_*` with the last event. Both begin with the
/// start of the write. `file` keeps the revisions between runs, because to list them would be a load of its own.
pub async fn measure(plan: &Plan, channels: usize, file: Option<&Path>) -> Result<Value, String> {
    let count = plan.connections[0];
    if count > CLIENTS_MAX {
        return Err(format!("--connections is {count}; objects allows at most {CLIENTS_MAX}"));
    }
    let mut clients = connect_all(plan, channels).await?;
    let mut seeds = Xoshiro256PlusPlus::seed_from_u64(plan.keys.seed);
    let revisions = match file.filter(|file| file.exists()) {
        Some(file) => load(file)?,
        None => create(&mut clients[0], &mut seeds).await?,
    };
    let streams = watchers::open(plan, PREFIX).await?;
    let now = Instant::now();
    let window = Window { begin: now + plan.warmup, end: now + plan.warmup + plan.duration };
    let run = Rc::new(Run {
        window,
        schedule: plan.rate_per_s.map(|rate| (now, rate)),
        started_writes: Cell::new(0),
        revisions: RefCell::new(revisions),
        answers: RefCell::new(Stats::new(window)),
        deliveries: watchers::follow(streams, window),
    });
    let mut tasks = JoinSet::new();
    for client in clients.iter().cycle().take(count) {
        let rng = Xoshiro256PlusPlus::seed_from_u64(seeds.next_u64());
        tasks.spawn_local(Rc::clone(&run).keep_writing(client.clone(), rng));
    }
    tokio::time::sleep_until(window.begin.into()).await;
    let cpu_before = cpu_time();
    while let Some(result) = tasks.join_next().await {
        result.map_err(|error| error.to_string())??;
    }
    run.wait_for_watchers(0).await?;
    let cpu = cpu_time().saturating_sub(cpu_before);
    if let Some(file) = file {
        let text = json!(*run.revisions.borrow()).to_string();
        std::fs::write(file, text).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    let answered = Report::new(plan, count, &run.answers.borrow(), 0, cpu);
    let delivered = Report::new(plan, count, &run.deliveries.borrow().stats, 0, cpu);
    let rate = delivered.requests_per_s;
    let mut report =
        json!(Report { operation: "objects", requests_per_s: rate, pairs_per_s: rate, ..answered });
    report["watch_delay_us_p50"] = json!(delivered.latency_us_p50);
    report["watch_delay_us_p99"] = json!(delivered.latency_us_p99);
    report["watch_delay_us_max"] = json!(delivered.latency_us_max);
    Ok(report)
}

fn load(file: &Path) -> Result<Revisions, String> {
    let text = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let fits = |revisions: &Revisions| revisions.iter().map(Vec::len).eq(KINDS.iter().map(|kind| kind.keys));
    let revisions = serde_json::from_slice(&text).ok().filter(fits);
    revisions
        .ok_or_else(|| format!("{} does not have the revisions of all objects: delete it", file.display()))
}

async fn create(client: &mut KvClient, rng: &mut Xoshiro256PlusPlus) -> Result<Revisions, String> {
    let stats = RefCell::new(Stats::new(open_window()));
    let mut all = Vec::new();
    for kind in &KINDS {
        let mut revisions = Vec::with_capacity(kind.keys);
        while revisions.len() < kind.keys {
            let numbers = revisions.len()..kind.keys.min(revisions.len() + CREATE_PAIRS);
            let mut put = |number| TxnOp::put(kind.key(number), kind.value(rng), None);
            let revision = write(client, || numbers.clone().map(&mut put).collect(), &stats).await?;
            revisions.resize(numbers.end, revision);
        }
        all.push(revisions);
    }
    Ok(all)
}

impl Kind {
    fn key(&self, number: usize) -> Vec<u8> {
        [PREFIX.as_bytes(), self.name.as_bytes(), b"/default/", &digits(number as u64)].concat()
    }

    fn value(&self, rng: &mut Xoshiro256PlusPlus) -> Vec<u8> {
        object(self.value_bytes, rng)
    }
}

/// Compresses to about half, and has nothing in common with any other value.
pub fn object(bytes: usize, rng: &mut Xoshiro256PlusPlus) -> Vec<u8> {
    let mut value = Vec::with_capacity(bytes + 2 * PIECE_BYTES);
    let mut piece = [0; PIECE_BYTES];
    while value.len() < bytes {
        rng.fill_bytes(&mut piece);
        value.extend_from_slice(&piece);
        value.extend_from_slice(&piece);
    }
    value.truncate(bytes);
    value
}

impl Run {
    async fn keep_writing(
        self: Rc<Self>,
        mut client: KvClient,
        mut rng: Xoshiro256PlusPlus,
    ) -> Result<(), String> {
        loop {
            self.wait_for_watchers(BACKLOG_MAX).await?;
            let (now, number) = (Instant::now(), self.started_writes.replace(self.started_writes.get() + 1));
            let due =
                |(first, rate): (Instant, u64)| first + Duration::from_secs_f64(number as f64 / rate as f64);
            let started = self.schedule.map_or(now, due);
            if started >= self.window.end {
                return Ok(());
            }
            if now > self.window.end + DRAIN_TIME_MAX {
                return Err(format!("the nodes are more than {DRAIN_TIME_MAX:?} behind --rate"));
            }
            if started > now {
                tokio::time::sleep_until(started.into()).await;
            }
            match self.update(&mut client, &mut rng).await {
                Ok(revision) => {
                    self.answers.borrow_mut().add_success(started, Instant::now());
                    self.deliveries.borrow_mut().add_answer(revision, started);
                }
                Err(name) => {
                    self.answers.borrow_mut().add_error(started, Instant::now(), &name);
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Returns the revision of the write, or the name under which its error is counted.
    async fn update(&self, client: &mut KvClient, rng: &mut Xoshiro256PlusPlus) -> Result<i64, String> {
        let (kind, number, known) = self.take_key(rng);
        let key = KINDS[kind].key(number);
        let txn = Txn::new()
            .when([Compare::mod_revision(key.clone(), CompareOp::Equal, known)])
            .and_then([TxnOp::put(key.clone(), KINDS[kind].value(rng), None)])
            .or_else([TxnOp::get(key, None)]);
        let (revision, result) = match client.txn(txn).await {
            Ok(answer) if answer.succeeded() => {
                let revision = answer.header().map_or(0, |header| header.revision());
                (revision, Ok(revision))
            }
            // An earlier write of unknown outcome was applied.
            Ok(answer) => match answer.op_responses().as_slice() {
                [TxnOpResponse::Get(found)] if found.kvs().len() == 1 => {
                    (found.kvs()[0].mod_revision(), Err("conflict".to_owned()))
                }
                _ => (known, Err("missing".to_owned())),
            },
            Err(error) => (known, Err(error_name(&error))),
        };
        self.revisions.borrow_mut()[kind][number] = revision;
        result
    }

    /// The kind, number and revision of a key that no other client is writing.
    fn take_key(&self, rng: &mut Xoshiro256PlusPlus) -> (usize, usize, i64) {
        let (drawn, mut percent) = (rng.random_range(0..100), 0);
        let kind = KINDS.iter().position(|kind| {
            percent += kind.write_percent;
            drawn < percent
        });
        let kind = kind.expect("the shares add up to 100");
        let revisions = &mut self.revisions.borrow_mut()[kind];
        loop {
            let number = rng.random_range(0..revisions.len());
            if revisions[number] != TAKEN {
                return (kind, number, std::mem::replace(&mut revisions[number], TAKEN));
            }
        }
    }

    async fn wait_for_watchers(&self, backlog_max: usize) -> Result<(), String> {
        loop {
            let backlog = self.deliveries.borrow().backlog;
            if let Some(failure) = &self.deliveries.borrow().failure {
                return Err(failure.clone());
            }
            if backlog <= backlog_max {
                return Ok(());
            }
            if Instant::now() > self.window.end + DRAIN_TIME_MAX {
                return Err(format!("watchers still lack {backlog} writes {DRAIN_TIME_MAX:?} after the end"));
            }
            tokio::time::sleep(BACKLOG_POLL).await;
        }
    }
}
