//! Clients that compete for locks on random nodes, and the check that they excluded each other.
//!
//! A client is sure of its lock from the answer that grants it, until one TTL after it sent its last successful keepalive, or
//! until it begins to release it. So a slow machine only shortens the intervals that are checked.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{json, Value};

use crate::support::{Client, Cluster, Dice, Request};

pub const TTL: Duration = Duration::from_secs(2);
const LOCKS: u64 = 4;
const CLIENTS: u64 = 10;
/// Shorter than the TTL, so that a client can keep its lock when its node hangs.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
const LOCK_ATTEMPTS_MAX: usize = 5;

#[derive(Debug, Clone)]
pub struct Holding {
    pub lock: u64,
    pub fence: u64,
    pub from: Instant,
    pub until: Instant,
    /// When the client learnt that its key was gone, or that the register has seen a higher fence.
    pub lost: Option<Instant>,
}

pub fn check(holdings: &[Holding]) -> Result<(), String> {
    for (i, one) in holdings.iter().enumerate() {
        if one.lost.is_some_and(|lost| lost < one.until) {
            return Err(format!("ended early: {one:?}"));
        }
        for other in holdings[..i].iter().filter(|other| other.lock == one.lock) {
            let (first, second) = if one.fence < other.fence { (one, other) } else { (other, one) };
            if first.fence == second.fence {
                return Err(format!("same fence: {first:?} and {second:?}"));
            }
            if first.from < first.until && second.from < first.until {
                return Err(format!("two holders: {first:?} and {second:?}"));
            }
        }
    }
    Ok(())
}

#[derive(Default)]
struct Shared {
    holdings: Mutex<Vec<Holding>>,
    is_stopped: AtomicBool,
}

pub struct LockHolders {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl LockHolders {
    pub fn start(cluster: &Cluster, seed: u64) -> Self {
        for lock in 0..LOCKS {
            cluster.must_put(0, &format!("register/{lock}"), "");
        }
        let shared = Arc::<Shared>::default();
        let spawn = |number| {
            let (nodes, dice) =
                (cluster.ports().into_iter().map(Client::new).collect(), Dice::new(seed ^ number));
            let client = Contender { lock: number % LOCKS, nodes, current: 0, dice, shared: shared.clone() };
            thread::spawn(|| client.run())
        };
        let threads = (0..CLIENTS).map(spawn).collect();
        Self { shared, threads }
    }

    /// Those that are over.
    pub fn holdings(&self) -> Vec<Holding> {
        self.shared.holdings.lock().clone()
    }

    /// The clients abandon the locks that they hold.
    pub fn stop(mut self) -> Vec<Holding> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        self.holdings()
    }
}

impl Drop for LockHolders {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

struct Contender {
    lock: u64,
    nodes: Vec<Client>,
    current: usize,
    dice: Dice,
    shared: Arc<Shared>,
}

impl Contender {
    fn run(mut self) {
        while self.is_running() {
            if let Some(granted) = self.acquire() {
                let holding =
                    self.hold(granted["lease"].as_str().unwrap(), granted["fence"].as_u64().unwrap());
                self.shared.holdings.lock().push(holding);
            }
            self.dice.wait(10..50);
        }
    }

    fn is_running(&self) -> bool {
        !self.shared.is_stopped.load(Ordering::Relaxed)
    }

    /// The error is the status, or 0 without an answer.
    fn send(&mut self, request: Request) -> Result<Value, u16> {
        let result = match self.nodes[self.current].send(&request.limit(ANSWER_LIMIT)) {
            Ok(answer) if answer.status == 200 => Ok(answer.json()),
            Ok(answer) => Err(answer.status),
            Err(_) => Err(0),
        };
        if result.is_err() || self.dice.chance(10) {
            self.current = self.dice.below(self.nodes.len() as u64) as usize;
        }
        result
    }

    fn keep_alive(&mut self, lease: &str) -> Result<Value, u16> {
        self.send(Request::post(format!("/v1/leases/{lease}/keepalive"), ""))
    }

    fn acquire(&mut self) -> Option<Value> {
        let target = format!("/v1/locks/lock/{}?timeout=600ms", self.lock);
        let ttl = json!({ "ttl": format!("{TTL:?}") }).to_string();
        if self.dice.chance(50) {
            return self.send(Request::post(target, ttl)).ok();
        }
        let lease = self.send(Request::post("/v1/leases", ttl)).ok()?["lease"].take();
        (0..LOCK_ATTEMPTS_MAX).find_map(|_| {
            self.keep_alive(lease.as_str()?).ok().filter(|_| self.is_running())?;
            self.send(Request::post(&target, json!({ "lease": lease }).to_string())).ok()
        })
    }

    fn hold(&mut self, lease: &str, fence: u64) -> Holding {
        let from = Instant::now();
        let mut holding = Holding { lock: self.lock, fence, from, until: from, lost: None };
        let end = from + if self.dice.chance(25) { 2 * TTL } else { TTL / 10 };
        while Instant::now() < end && self.is_running() {
            let sent = Instant::now();
            let renewed = self.keep_alive(lease);
            if renewed.is_ok() {
                holding.until = sent + TTL;
            }
            if renewed == Err(404) || self.write_register(lease, fence) == Ok(false) {
                return Holding { lost: Some(Instant::now()), ..holding };
            }
            self.dice.wait(50..250);
        }
        if self.is_running() && self.dice.chance(80) {
            holding.until = holding.until.min(Instant::now());
            let _ = self.send(Request::delete(format!("/v1/locks/lock/{}?lease={lease}", self.lock)));
        }
        holding
    }

    /// Whether the register has accepted the fence, and the lock's key still exists.
    fn write_register(&mut self, lease: &str, fence: u64) -> Result<bool, u16> {
        let register = format!("register/{}", self.lock);
        let txn = json!({
            "if": [{"key": register, "value": format!("{:020}", fence + 1), "is": "<"}],
            "then": [
                {"set": {"key": register, "value": format!("{fence:020}")}},
                {"get": {"key": format!("lock/{}/{lease}", self.lock)}},
            ],
        });
        let answer = self.send(Request::post("/v1/txn", txn.to_string()))?;
        Ok(answer["succeeded"] == true && answer["results"][1]["count"] == 1)
    }
}
