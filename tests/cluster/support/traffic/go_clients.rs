//! Go clients with short deadlines that write, read and compact a few keys through the etcd ports, and a watch that records them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::support::etcd_check::{check, Call, Operation};
use crate::support::etcdctl::{self, Watch};
use crate::support::{eventually, Cluster, Dice};

const PREFIX: &str = "go/";
const KEYS: usize = 4;
const CLIENTS: u64 = 4;
/// Each call is a process, so these pauses leave the processors to the nodes.
const PAUSE_MS: std::ops::Range<u64> = 20..150;
/// Many end while a write is being replicated.
const TIMEOUTS_MS: [u64; 5] = [60, 120, 250, 500, 1_000];
const PATIENT_TIMEOUT_MS: u64 = 5_000;
/// How far back reads and compactions go.
const PAST_REVISIONS_MAX: u64 = 20;
const LIMIT: Duration = Duration::from_secs(90);

struct Shared {
    ports: Vec<u16>,
    watch: Watch,
    operations: Mutex<Vec<Operation>>,
    seen: AtomicU64,
    compactions: AtomicU64,
    is_stopped: AtomicBool,
}

/// Dropping it ends the clients unchecked.
pub struct GoClients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl GoClients {
    /// The cluster must be empty, and have no other writers.
    pub fn start(cluster: &Cluster, seed: u64) -> Self {
        let ports: Vec<u16> = (0..cluster.nodes.len()).map(|i| cluster.etcd_port(i)).collect();
        let (watch, seen) = (Watch::start(ports.clone(), PREFIX), AtomicU64::new(1));
        let (operations, compactions, is_stopped) = Default::default();
        let shared = Arc::new(Shared { ports, watch, operations, seen, compactions, is_stopped });
        let spawn = |client| {
            let shared = shared.clone();
            thread::spawn(move || shared.run(client, Dice::new(seed ^ client << 32)))
        };
        Self { threads: (1..=CLIENTS).map(spawn).collect(), shared }
    }

    /// Waits for this many further answers, and for a further compaction.
    pub fn wait_answered(&self, count: usize) {
        let progress = || (self.shared.answered(), self.shared.compactions.load(SeqCst));
        let before = progress();
        eventually("the Go clients get answers and compact the history", LIMIT, || {
            let now = progress();
            (now.0 >= before.0 + count && now.1 > before.1)
                .then_some(())
                .ok_or(format!("{now:?} after {before:?}"))
        });
    }

    /// Call it when all nodes run.
    pub fn verify(mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        self.threads.drain(..).for_each(|thread| thread.join().expect("a client ends"));
        let shared = &self.shared;
        eventually("the keys are listed", LIMIT, || {
            shared
                .send(&shared.ports, PATIENT_TIMEOUT_MS, Call::List { at: None })
                .then_some(())
                .ok_or("an error".into())
        });
        eventually("the watch has all events", LIMIT, || {
            let (revision, last) = (shared.watch.revision(), shared.seen.load(SeqCst));
            (revision >= last).then_some(()).ok_or(format!("it is at {revision} of {last}"))
        });
        let (answered, events, operations) =
            (shared.answered(), shared.watch.events(), shared.operations.lock());
        let (calls, compactions) = (operations.len(), shared.compactions.load(SeqCst));
        println!("{answered} of {calls} calls answered, {compactions} compactions, {} events", events.len());
        check(&events, &operations).unwrap();
    }
}

impl Drop for GoClients {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Shared {
    fn run(&self, client: u64, mut dice: Dice) {
        for round in (0_u64..).take_while(|_| !self.is_stopped.load(SeqCst)) {
            dice.wait(PAUSE_MS);
            let mut ports = self.ports.clone();
            dice.shuffle(&mut ports);
            ports.truncate(dice.within(1..4) as usize);
            let timeout_ms = TIMEOUTS_MS[dice.below(TIMEOUTS_MS.len() as u64) as usize];
            let chosen = dice.some_of(2, KEYS);
            let [key, other] = [0, 1].map(|i| format!("{PREFIX}{}", chosen[i]));
            let value = format!("{client}-{round}");
            // Never ahead of the watch, which must be able to resume.
            let past = self.watch.revision().saturating_sub(dice.below(PAST_REVISIONS_MAX)).max(1);
            let call = match dice.below(12) {
                0..=4 => Call::Put { key, value },
                5 | 6 => Call::Delete { key },
                7 | 8 => Call::PutIf { keys: [key, other], version_below: dice.within(1..5), value },
                9 => Call::List { at: None },
                10 => Call::List { at: Some(past) },
                _ => {
                    let done = etcdctl::run(&ports, timeout_ms, &format!("compaction {past}"), "");
                    self.compactions.fetch_add(u64::from(done.is_some()), SeqCst);
                    continue;
                }
            };
            self.send(&ports, timeout_ms, call);
        }
    }

    /// Returns whether the call was answered.
    fn send(&self, ports: &[u16], timeout_ms: u64, call: Call) -> bool {
        let (arguments, input) = match &call {
            Call::Put { key, value } => (format!("put --prev-kv {key} {value}"), String::new()),
            Call::Delete { key } => (format!("del --prev-kv {key}"), String::new()),
            Call::PutIf { keys: [key, other], version_below, value } => {
                let puts = format!("put {key} {value}\nput {other} {value}");
                ("txn".into(), format!("version(\"{key}\") < \"{version_below}\"\n\n{puts}\n\n\n"))
            }
            Call::List { at } => (format!("get --prefix {PREFIX} --rev={}", at.unwrap_or(0)), String::new()),
        };
        let seen = self.seen.load(SeqCst);
        let printed = etcdctl::run(ports, timeout_ms, &arguments, &input);
        let answer = printed.map(|text| serde_json::from_str::<Value>(&text).unwrap());
        let revision = answer.as_ref().map(|answer| answer["header"]["revision"].as_u64().unwrap());
        self.seen.fetch_max(revision.unwrap_or(0), SeqCst);
        self.operations.lock().push(Operation { call, seen, answer });
        revision.is_some()
    }

    fn answered(&self) -> usize {
        self.operations.lock().iter().filter(|operation| operation.answer.is_some()).count()
    }
}
