//! Starts each write when it is due, and compacts as an API server does.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnOpResponse};
use etcd_load::Timer;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use vaultdb_bench::Plan;

use super::kinds::KINDS;
use super::Run;
use crate::connection::error_name;

/// A further write fails at once. That limits the memory of this process if the store stalls.
const IN_FLIGHT_MAX: usize = 10_000;
const KEY_DRAWS_MAX: usize = 64;
/// This stands for the revision of a key while it is being written.
const TAKEN: i64 = -1;

pub async fn keep_writing(run: &Rc<Run>, plan: &Plan) -> Result<(), String> {
    let thousand_per_s: f64 = KINDS.iter().map(|kind| kind.writes_per_s).sum();
    let per_s =
        plan.rate_per_s.map_or(thousand_per_s * run.objects.nodes as f64 / 1_000.0, |rate| rate as f64);
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(plan.keys.seed);
    let mut timer = Timer::new().map_err(|error| error.to_string())?;
    // Each API server has the number of the endpoint that it uses.
    let servers = Vec::from_iter((0..run.clients.len()).map(|endpoint| Rc::new(Cell::new(endpoint))));
    let mut writes = JoinSet::new();
    let first = Instant::now();
    for number in 0..(plan.duration.as_secs_f64() * per_s) as usize {
        let due = first + Duration::from_secs_f64(number as f64 / per_s);
        timer.sleep_until(due).await.map_err(|error| error.to_string())?;
        while writes.try_join_next().is_some() {}
        let mut drawn = rng.random_range(0.0..thousand_per_s);
        let is_drawn = |kind: &usize| {
            drawn -= KINDS[*kind].writes_per_s;
            drawn < 0.0
        };
        let kind = (0..KINDS.len()).find(is_drawn).unwrap_or(0);
        let revisions = &mut run.stored.borrow_mut().revisions[kind];
        let free = (0..KEY_DRAWS_MAX)
            .map(|_| rng.random_range(0..revisions.len()))
            .find(|key| revisions[*key] != TAKEN);
        let Some(key) = free.filter(|_| writes.len() < IN_FLIGHT_MAX) else {
            run.windows.borrow_mut().add_error(due - run.began, "overdue");
            continue;
        };
        let write =
            Write { kind, key, known: std::mem::replace(&mut revisions[key], TAKEN), due: due - run.began };
        writes.spawn_local(write.run(run.clone(), servers[number % servers.len()].clone()));
    }
    writes.join_all().await;
    Ok(())
}

struct Write {
    kind: usize,
    key: usize,
    known: i64,
    due: Duration,
}

impl Write {
    async fn run(mut self, run: Rc<Run>, endpoint: Rc<Cell<usize>>) {
        let used = endpoint.get();
        // The comparison fails if an earlier write of unknown outcome was applied. An API server then tries again.
        let result = match self.attempt(&run, used).await {
            Ok(false) => self.attempt(&run, used).await,
            result => result,
        };
        run.stored.borrow_mut().revisions[self.kind][self.key] = self.known;
        let mut windows = run.windows.borrow_mut();
        match result {
            Ok(true) => windows.add_write(self.kind, self.due, run.began.elapsed()),
            Ok(false) => windows.add_error(self.due, "conflict"),
            Err(name) => {
                windows.add_error(self.due, &name);
                endpoint.set((used + 1) % run.clients.len());
            }
        }
    }

    /// Returns whether the comparison has held.
    async fn attempt(&mut self, run: &Run, endpoint: usize) -> Result<bool, String> {
        let key = KINDS[self.kind].key(self.key);
        let value = run.objects.value(self.kind, self.key, self.due.as_micros() as u64);
        let txn = Txn::new()
            .when([Compare::mod_revision(key.clone(), CompareOp::Equal, self.known)])
            .and_then([run.stored.borrow().put(self.kind, self.key, value)])
            .or_else([TxnOp::get(key, None)]);
        let response =
            run.clients[endpoint].kv_client().txn(txn).await.map_err(|error| error_name(&error))?;
        let revision = response.header().map_or(0, |header| header.revision());
        run.revision.set(revision.max(run.revision.get()));
        self.known = match response.op_responses().as_slice() {
            [TxnOpResponse::Get(found)] => found.kvs().first().ok_or("missing")?.mod_revision(),
            _ => revision,
        };
        Ok(response.succeeded())
    }
}

/// Each round compacts to the revision of the round before.
pub async fn compact(run: Rc<Run>, interval: Duration) {
    loop {
        let revision = run.revision.get();
        tokio::time::sleep(interval).await;
        for client in &run.clients {
            if client.kv_client().compact(revision, None).await.is_ok() {
                break;
            }
        }
    }
}
