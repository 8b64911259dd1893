//! A closed loop over gRPC. Every client is a task on one thread; the clients share several channels.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use etcd_client::{Error, GetOptions, KvClient, Txn, TxnOp};
use vaultdb_bench::{
    cpu_time, digits, value_text, Keys, Operation, Plan, Report, Stats, Values, Window, PAIRS_MAX,
};

use crate::connection::{connect_all, error_name, PAUSE};

/// `serializable`: the node serves reads without a quorum.
///
/// # Errors
/// If the node cannot be reached, or the prefill fails.
pub async fn measure(
    plan: &Plan,
    clients: usize,
    channels: usize,
    serializable: bool,
) -> Result<Report, String> {
    let mut channel_clients = connect_all(plan, channels.min(clients)).await?;
    let values = Rc::new(Values::new(plan.keys.seed, plan.value_bytes));
    if plan.prefill {
        write_all_keys(&mut channel_clients[0], plan.keys.count, &values)
            .await
            .map_err(|error| format!("prefill: {error}"))?;
    }
    let begin = Instant::now() + plan.warmup;
    let window = Window { begin, end: begin + plan.duration };
    let stats = Rc::new(RefCell::new(Stats::new(window)));
    let tasks: Vec<_> = (0..clients)
        .map(|number| {
            let client = channel_clients[number % channel_clients.len()].clone();
            let value = value_text(plan.keys.seed ^ number as u64, plan.value_bytes);
            let load = Load {
                client,
                keys: Keys::new(&plan.keys, number as u64),
                value: value.into_bytes(),
                operation: plan.operation,
                values: Rc::clone(&values),
                expected: Vec::new(),
                serializable,
            };
            tokio::task::spawn_local(load.run(window, Rc::clone(&stats)))
        })
        .collect();
    tokio::time::sleep_until(window.begin.into()).await;
    let cpu_before = cpu_time();
    tokio::time::sleep_until(window.end.into()).await;
    let cpu = cpu_time().saturating_sub(cpu_before);
    for task in tasks {
        task.await.map_err(|error| error.to_string())?;
    }
    let stats = stats.borrow();
    Ok(Report::new(plan, clients, &stats, 0, cpu))
}

async fn write_all_keys(client: &mut KvClient, count: u64, values: &Values) -> Result<(), Error> {
    let mut value = Vec::new();
    for first in (0..count).step_by(PAIRS_MAX) {
        let keys = first..count.min(first + PAIRS_MAX as u64);
        let puts: Vec<_> = keys
            .map(|key| {
                values.write(key, &mut value);
                TxnOp::put(digits(key), value.clone(), None)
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
    value: Vec<u8>,
    operation: Operation,
    /// The expected results of reads.
    values: Rc<Values>,
    expected: Vec<u8>,
    serializable: bool,
}

impl Load {
    async fn run(mut self, window: Window, stats: Rc<RefCell<Stats>>) {
        let mut started = Instant::now();
        while started < window.end {
            let result = self.request().await;
            let ended = Instant::now();
            match result {
                Ok(()) => stats.borrow_mut().add_success(started, ended),
                Err(name) => {
                    stats.borrow_mut().add_error(started, ended, &name);
                    tokio::time::sleep(PAUSE).await;
                }
            }
            started = Instant::now();
        }
    }

    /// # Errors
    /// The name under which the error is counted.
    async fn request(&mut self) -> Result<(), String> {
        match self.operation {
            Operation::Batch { pairs } => {
                // etcd refuses a transaction that names a key twice.
                let keys = self.keys.draw_many(pairs);
                let puts: Vec<_> =
                    keys.map(|key| TxnOp::put(digits(key), self.value.clone(), None)).collect();
                self.client.txn(Txn::new().and_then(puts)).await.map(drop).map_err(|error| error_name(&error))
            }
            Operation::Get => {
                let key = self.keys.draw();
                self.values.write(key, &mut self.expected);
                let options = self.serializable.then(|| GetOptions::new().with_serializable());
                let answer =
                    self.client.get(digits(key), options).await.map_err(|error| error_name(&error))?;
                match answer.kvs() {
                    [found] if found.value() == self.expected => Ok(()),
                    _ => Err("wrong_value".to_owned()),
                }
            }
            Operation::Put | Operation::Mixed { .. } => {
                let put = self.client.put(digits(self.keys.draw()), self.value.clone(), None).await;
                put.map(drop).map_err(|error| error_name(&error))
            }
        }
    }
}
