//! Clients that read and write the same few keys through all nodes. Every result is checked against all others.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_consensus::api::ProposeError;
use vaultdb_consensus::Consensus;
use vaultdb_kv::{
    ApplyResult, Command, Condition, ConditionalWrite, Consistency, Freshness, IdempotencyKey, Key, Revision,
    Write,
};

use crate::cluster::{Cluster, REQUEST_MAX};
use crate::events::{check, record};
use crate::history::History;
use crate::machine;
use crate::random::Random;

/// Few keys, so that clients conflict.
const CLIENTS_PER_KEY: u64 = 2;
/// For a write with an idempotency key.
const REPEATS_MAX: usize = 5;
/// Clocks may differ by up to a tenth: see the scenarios.
const DRIFT_DIVISOR: u32 = 10;

/// Shared by all clients.
pub struct Clients {
    cluster: Rc<Cluster>,
    histories: Vec<RefCell<History>>,
    value_bytes: usize,
    pause_ms_max: u64,
    last_value: Cell<u64>,
    /// Numbers of operations with and without a result.
    pub answered: Cell<u64>,
    pub unanswered: Cell<u64>,
    stopped: Cell<bool>,
}

fn key(register: usize) -> Key {
    Key::new(format!("r{register}")).expect("short")
}

/// The result of a write for a client.
enum Outcome {
    Applied(Revision, ApplyResult),
    /// It never takes effect.
    Refused,
    Unknown,
}

impl Clients {
    pub fn new(cluster: Rc<Cluster>, count: u64, value_bytes: usize, pause_ms_max: u64) -> Rc<Self> {
        let registers = count.div_ceil(CLIENTS_PER_KEY);
        Rc::new(Self {
            cluster,
            histories: (0..registers).map(|_| RefCell::default()).collect(),
            value_bytes,
            pause_ms_max,
            last_value: Cell::new(0),
            answered: Cell::new(0),
            unanswered: Cell::new(0),
            stopped: Cell::new(false),
        })
    }

    /// Ends the clients after their current operation.
    pub fn stop(&self) {
        self.stopped.set(true);
    }

    /// Runs one client until [`stop`](Self::stop).
    pub async fn run(self: Rc<Self>, mut random: Random) {
        while !self.stopped.get() {
            sleep(Duration::from_micros(random.below(self.pause_ms_max * 1_000 + 1))).await;
            let register = random.below(self.histories.len() as u64) as usize;
            let node = random.below(self.cluster.count() as u64) as usize;
            let answered = match random.one_in(2) {
                true => self.write(register, node, &mut random).await,
                false => self.read(register, node, &mut random).await,
            };
            let counter = if answered { &self.answered } else { &self.unanswered };
            counter.set(counter.get() + 1);
        }
    }

    async fn write(&self, register: usize, mut node: usize, random: &mut Random) -> bool {
        let history = &self.histories[register];
        let began = machine::now_ns();
        let newest = history.borrow().newest_at(began);
        let value = self.last_value.get() + 1;
        self.last_value.set(value);
        history.borrow_mut().begin_write(value);

        let text = format!("{value:<width$}", width = self.value_bytes);
        let write = Write::Set { pairs: vec![(key(register), text.into())] };
        let is_swap = newest > 0 && random.one_in(4);
        let conditions = if is_swap { vec![Condition::Revisions(vec![newest])] } else { Vec::new() };
        let name = random.one_in(3).then(|| IdempotencyKey::new(format!("w{value}")).expect("visible"));
        let repeats = if name.is_some() { random.below(REPEATS_MAX as u64) as usize } else { 0 };
        let command = match (is_swap, &name) {
            (false, None) => Command::from(write),
            _ => Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, conditions, name))),
        };
        let command = Arc::new(command);
        let mut answered = false;
        // After that, a refused attempt does not mean that the write never takes effect.
        let mut maybe_applied = false;
        for _ in 0..=repeats {
            let outcome = self.propose(node, command.clone()).await;
            let now = machine::now_ns();
            let mut history = history.borrow_mut();
            match outcome {
                Outcome::Applied(revision, ApplyResult::Set) => {
                    record(&format!(
                        "r{register} = {value} at revision {revision} through {}",
                        self.cluster.name(node)
                    ));
                    check(history.wrote(now, value, revision, newest, is_swap.then_some(newest)));
                    answered = true;
                }
                // The condition was violated.
                Outcome::Applied(..) => {
                    check(history.refuse(value));
                    return true;
                }
                Outcome::Refused if !maybe_applied && !answered => {
                    check(history.refuse(value));
                    return false;
                }
                Outcome::Refused => {}
                Outcome::Unknown => maybe_applied = true,
            }
            drop(history);
            node = random.below(self.cluster.count() as u64) as usize;
        }
        answered
    }

    async fn propose(&self, node: usize, command: Arc<Command>) -> Outcome {
        let Some(client) = self.cluster.client(node) else { return Outcome::Refused };
        match client.write(command, REQUEST_MAX).await {
            Some(Ok(committed)) => Outcome::Applied(committed.applied.revision, committed.applied.result),
            None | Some(Err(ProposeError::Unknown { .. })) => Outcome::Unknown,
            Some(Err(_)) => Outcome::Refused,
        }
    }

    async fn read(&self, register: usize, node: usize, random: &mut Random) -> bool {
        let history = &self.histories[register];
        let began = machine::now_ns();
        let newest = history.borrow().newest_at(began);
        // Many are shorter than a round, which shows whether its duration is counted.
        let allowed = Duration::from_millis(random.between(500, 1_000) >> random.below(7));
        let stale = Freshness::from(Consistency::Stale);
        let (wanted, oldest) = match random.below(8) {
            0 | 1 => (Consistency::Lease.into(), newest),
            2 => (Freshness { min_revision: Some(newest), ..stale }, newest),
            3 => {
                let since = (allowed + allowed / DRIFT_DIVISOR).as_nanos() as u64;
                let oldest = history.borrow().newest_at(began.saturating_sub(since));
                (Freshness { max_staleness: Some(allowed), ..stale }, oldest)
            }
            4 => (stale, 0),
            _ => (Consistency::Linearizable.into(), newest),
        };
        let Some(found) = self.get(node, register, wanted).await else { return false };
        record(&format!("r{register} is {found:?} at {}, {}", self.cluster.name(node), wanted.consistency));
        let describe =
            |reason| format!("{} read by {}: {reason}", wanted.consistency, self.cluster.name(node));
        check(history.borrow_mut().read(machine::now_ns(), found, oldest).map_err(describe));
        true
    }

    /// `None` if the node does not respond.
    async fn get(&self, node: usize, register: usize, wanted: Freshness) -> Option<Option<(Revision, u64)>> {
        let key = key(register);
        let work = async move |node: Consensus| {
            node.read_barrier(&wanted, Instant::now() + REQUEST_MAX).await.ok()?;
            let found = node.store().get(&key).ok()?;
            Some(found.map(|found| {
                (found.revision, String::from_utf8_lossy(&found.value).trim().parse().unwrap_or(0))
            }))
        };
        self.cluster.client(node)?.ask(work).await.flatten()
    }

    /// Reads every key from every node. All must succeed.
    pub async fn read_all(&self) -> Result<(), String> {
        for (register, history) in self.histories.iter().enumerate() {
            for node in 0..self.cluster.count() {
                let newest = history.borrow().newest_at(machine::now_ns());
                let found = self.get(node, register, Consistency::Linearizable.into()).await;
                let found =
                    found.ok_or_else(|| format!("{} does not respond to a read", self.cluster.name(node)))?;
                history.borrow_mut().read(machine::now_ns(), found, newest)?;
            }
        }
        Ok(())
    }
}
