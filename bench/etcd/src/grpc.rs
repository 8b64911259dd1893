//! A closed or open loop over gRPC. Every client is a task on one thread; the clients share several channels.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use etcd_client::{Error, GetOptions, KvClient, Txn, TxnOp};
use etcd_load::Timer;
use serde_json::{json, Value};
use tokio::task::spawn_local;
use vaultdb_bench::{
    cpu_time, key_name, value_text, Keys, Operation, Plan, Report, Stats, Values, Window, PAIRS_MAX,
};

use crate::connection::{connect_all, error_name, PAUSE};

pub struct Clients {
    pub count: usize,
    pub channels: usize,
    /// Whether the node serves reads without a quorum.
    pub serializable: bool,
    /// Further clients, which put in a closed loop.
    pub writers: usize,
    /// Added to the numbers of written keys, so that writes can spare the keys that are read.
    pub first_written: u64,
    pub leader: Option<String>,
}

/// # Errors
/// If the node cannot be reached, or the prefill fails.
pub async fn measure(plan: &Plan, clients: &Clients) -> Result<Value, String> {
    let mut channels = connect_all(plan, clients.channels.min(clients.count)).await?;
    let values = Rc::new(Values::new(plan.keys.seed, plan.value_bytes));
    if plan.prefill {
        write_all_keys(&mut channels[0], plan.keys.count, &values)
            .await
            .map_err(|error| format!("prefill: {error}"))?;
    }
    let start = Instant::now();
    let window = Window { begin: start + plan.warmup, end: start + plan.warmup + plan.duration };
    let [all, leader, followers, writers] = [(); 4].map(|()| Rc::new(RefCell::new(Stats::new(window))));
    let mut tasks = Vec::new();
    for number in 0..clients.count + clients.writers {
        let is_writer = number >= clients.count;
        let endpoint = &plan.endpoints[number % plan.endpoints.len()];
        let stats = match &clients.leader {
            _ if is_writer => vec![&writers],
            Some(address) => vec![&all, if address == endpoint { &leader } else { &followers }],
            None => vec![&all],
        };
        let load = Load {
            client: channels[number % channels.len()].clone(),
            keys: Keys::new(&plan.keys, number as u64),
            first_written: clients.first_written,
            value: value_text(plan.keys.seed ^ number as u64, plan.value_bytes).into_bytes(),
            operation: if is_writer { Operation::Put } else { plan.operation },
            values: Rc::clone(&values),
            expected: Vec::new(),
            serializable: clients.serializable,
            stats: stats.into_iter().cloned().collect(),
        };
        let turn = |rate, turns: usize| Duration::from_secs_f64(turns as f64 / rate as f64);
        tasks.push(match plan.rate_per_s.filter(|_| !is_writer) {
            Some(rate) => {
                spawn_local(load.open_loop(window, start + turn(rate, number), turn(rate, clients.count)))
            }
            None => spawn_local(load.closed_loop(window)),
        });
    }
    tokio::time::sleep_until(window.begin.into()).await;
    let cpu_before = cpu_time();
    tokio::time::sleep_until(window.end.into()).await;
    let cpu = cpu_time().saturating_sub(cpu_before);
    let mut unsent = 0;
    for task in tasks {
        unsent +=
            task.await.map_err(|error| error.to_string())?.map_err(|error| format!("timer: {error}"))?;
    }
    let mut report = json!(Report::new(plan, clients.count, &all.borrow(), unsent, cpu));
    for (name, stats) in [("leader", leader), ("followers", followers), ("writers", writers)] {
        let part = Report::new(plan, clients.count, &stats.borrow(), 0, Duration::ZERO);
        if part.requests > 0 {
            report[name] = json!(part);
        }
    }
    Ok(report)
}

async fn write_all_keys(client: &mut KvClient, count: u64, values: &Values) -> Result<(), Error> {
    let mut value = Vec::new();
    for first in (0..count).step_by(PAIRS_MAX) {
        let keys = first..count.min(first + PAIRS_MAX as u64);
        let puts: Vec<_> = keys
            .map(|key| {
                values.write(key, &mut value);
                TxnOp::put(key_name(key), value.clone(), None)
            })
            .collect();
        client.txn(Txn::new().and_then(puts)).await?;
    }
    Ok(())
}

/// One client.
struct Load {
    client: KvClient,
    keys: Keys,
    first_written: u64,
    value: Vec<u8>,
    operation: Operation,
    /// The expected results of reads.
    values: Rc<Values>,
    expected: Vec<u8>,
    serializable: bool,
    /// Each of them counts every request.
    stats: Vec<Rc<RefCell<Stats>>>,
}

impl Load {
    /// Returns the number of unsent requests, like `open_loop`.
    async fn closed_loop(mut self, window: Window) -> io::Result<u64> {
        while Instant::now() < window.end {
            self.count_request(Instant::now()).await;
        }
        Ok(0)
    }

    /// Returns the number of requests that were due within the window, but could not be sent before its end.
    async fn open_loop(mut self, window: Window, mut due: Instant, period: Duration) -> io::Result<u64> {
        let mut timer = Timer::new()?;
        let mut unsent = 0;
        while due < window.end {
            if Instant::now() < window.end {
                timer.sleep_until(due).await?;
                self.count_request(due).await;
            } else {
                unsent += u64::from(window.contains(due));
            }
            due += period;
        }
        Ok(unsent)
    }

    async fn count_request(&mut self, started: Instant) {
        let result = self.request().await;
        let ended = Instant::now();
        for stats in &self.stats {
            match &result {
                Ok(()) => stats.borrow_mut().add_success(started, ended),
                Err(name) => stats.borrow_mut().add_error(started, ended, name),
            }
        }
        if result.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// # Errors
    /// The name under which the error is counted.
    async fn request(&mut self) -> Result<(), String> {
        match self.operation {
            Operation::Incr => unreachable!("etcd has no increments, so no flag chooses them"),
            Operation::Batch { pairs } => {
                // etcd refuses a transaction that names a key twice.
                let keys = self.keys.draw_many(pairs);
                let puts: Vec<_> = keys
                    .map(|key| TxnOp::put(key_name(self.first_written + key), self.value.clone(), None))
                    .collect();
                self.client.txn(Txn::new().and_then(puts)).await.map(drop).map_err(|error| error_name(&error))
            }
            Operation::Get => {
                let key = self.keys.draw();
                self.values.write(key, &mut self.expected);
                let options = self.serializable.then(|| GetOptions::new().with_serializable());
                let answer =
                    self.client.get(key_name(key), options).await.map_err(|error| error_name(&error))?;
                match answer.kvs() {
                    [found] if found.value() == self.expected => Ok(()),
                    _ => Err("wrong_value".to_owned()),
                }
            }
            Operation::Put | Operation::Mixed { .. } => {
                let key = key_name(self.first_written + self.keys.draw());
                let put = self.client.put(key, self.value.clone(), None).await;
                put.map(drop).map_err(|error| error_name(&error))
            }
        }
    }
}
