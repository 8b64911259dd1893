//! Writers that learn the revision of each of their changes, and the state at any revision that follows from that.
//!
//! A write is repeated with its `Idempotency-Key` until it is acknowledged, so none has an unknown outcome.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::{json, Value};

use crate::support::http::{self, Client, Request, Response};
use crate::support::wait::eventually;
use crate::support::Dice;

const WRITERS: usize = 3;
/// Few, so that they are overwritten, deleted and created again.
const KEYS_PER_WRITER: u64 = 40;
/// No lease expires during a test.
const TTL_SECONDS_MIN: u64 = 3_600;
/// Of a restored lease that had ended before an upload saw it.
const UNKNOWN_TTL_MS: u64 = 60_000;
const ATTEMPT_LIMIT: Duration = Duration::from_millis(1_500);
const WRITE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    id: String,
    ttl_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    value: String,
    revision: u64,
    created: u64,
    version: u64,
    lease: Option<Lease>,
}

pub type State = BTreeMap<String, Record>;

enum Change {
    Set { key: String, value: String, lease: Option<Lease> },
    DeletePrefix(String),
    Revoke(Lease),
}

struct Write {
    revision: u64,
    /// Unix times before its first attempt and after its acknowledgement.
    sent_ms: u64,
    acked_ms: u64,
    changes: Vec<Change>,
}

pub fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap()
}

/// All changes of a cluster, in the order of their revisions.
pub struct Ledger(Vec<Write>);

impl Ledger {
    pub fn last_revision(&self) -> u64 {
        self.0.last().unwrap().revision
    }

    pub fn state_at(&self, revision: u64) -> State {
        let mut state = State::new();
        for Write { revision, changes, .. } in self.0.iter().take_while(|write| write.revision <= revision) {
            changes.iter().for_each(|change| apply(&mut state, change, *revision));
        }
        state
    }

    /// Fills in the TTLs that an archive may lack: those of leases that were revoked later.
    pub fn complete(&self, mut restored: State) -> State {
        for change in self.0.iter().flat_map(|write| &write.changes) {
            let Change::Revoke(revoked) = change else { continue };
            let unknown = Lease { ttl_ms: UNKNOWN_TTL_MS, ..revoked.clone() };
            let leases = restored.values_mut().filter_map(|record| record.lease.as_mut());
            leases.filter(|lease| **lease == unknown).for_each(|lease| lease.clone_from(revoked));
        }
        restored
    }

    /// The revisions that may have been the current one at a Unix time.
    pub fn revisions_at(&self, time_ms: u64) -> RangeInclusive<u64> {
        let done = self.0.iter().rfind(|write| write.acked_ms < time_ms);
        let later = self.0.iter().find(|write| write.sent_ms > time_ms);
        done.map_or(1, |write| write.revision)
            ..=later.map_or(self.last_revision(), |write| write.revision - 1)
    }
}

fn apply(state: &mut State, change: &Change, revision: u64) {
    match change {
        Change::Set { key, value, lease } => {
            let (created, version) =
                state.get(key).map_or((revision, 1), |old| (old.created, old.version + 1));
            state.insert(
                key.clone(),
                Record { value: value.clone(), revision, created, version, lease: lease.clone() },
            );
        }
        Change::DeletePrefix(prefix) => state.retain(|key, _| !key.starts_with(prefix)),
        Change::Revoke(lease) => state.retain(|_, record| record.lease.as_ref() != Some(lease)),
    }
}

/// All keys of a node, with their leases.
pub fn read_state(port: u16) -> State {
    let ask = |request: Request| {
        let answer = http::send(port, &request).unwrap();
        assert_eq!(answer.status, 200, "{}: {}", request.target, answer.text());
        answer.json()
    };
    let all =
        ask(Request::post("/v1/txn?timeout=10s", json!({"then": [{"get": {"prefix": ""}}]}).to_string()));
    let record = |item: &Value| {
        let [key, value] = ["key", "value"].map(|name| item[name].as_str().unwrap().to_owned());
        let [revision, created, version] =
            ["revision", "created", "version"].map(|name| item[name].as_u64().unwrap());
        let lease = item["lease"].as_str().map(|id| lease_of(&ask(Request::get(format!("/v1/leases/{id}")))));
        (key, Record { value, revision, created, version, lease })
    };
    all["results"][0]["items"].as_array().unwrap().iter().map(record).collect()
}

fn lease_of(answer: &Value) -> Lease {
    Lease { id: answer["lease"].as_str().unwrap().to_owned(), ttl_ms: answer["ttl_ms"].as_u64().unwrap() }
}

#[derive(Default)]
struct Progress {
    over: AtomicBool,
    writes: AtomicUsize,
}

/// They must be the only ones that change the cluster's keys.
pub struct Writers {
    progress: Arc<Progress>,
    threads: Vec<JoinHandle<Vec<Write>>>,
}

impl Writers {
    pub fn start(ports: &[u16], seed: u64) -> Self {
        let progress = Arc::new(Progress::default());
        let start = |number: usize| {
            let clients =
                ports.iter().cycle().skip(number).take(ports.len()).map(|port| Client::new(*port)).collect();
            let dice = Dice::new(seed.wrapping_add(number as u64));
            let mut writer =
                Writer { prefix: format!("w{number}/"), clients, dice, lease: None, requests: 0 };
            let progress = progress.clone();
            thread::spawn(move || writer.run(&progress))
        };
        Self { threads: (0..WRITERS).map(start).collect(), progress }
    }

    pub fn wait_writes(&self, more: usize) {
        let count = || self.progress.writes.load(Ordering::Relaxed);
        let goal = count() + more;
        eventually("the writers go on", WRITE_LIMIT, || match count() {
            now if now >= goal => Ok(()),
            now => Err(format!("{now} of {goal} writes")),
        });
    }

    pub fn stop(mut self) -> Ledger {
        self.progress.over.store(true, Ordering::Relaxed);
        let mut writes: Vec<Write> =
            self.threads.drain(..).flat_map(|thread| thread.join().unwrap()).collect();
        writes.sort_by_key(|write| write.revision);
        Ledger(writes)
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.progress.over.store(true, Ordering::Relaxed);
    }
}

struct Writer {
    prefix: String,
    clients: Vec<Client>,
    dice: Dice,
    /// With the key that has it until it is revoked.
    lease: Option<(Lease, String)>,
    requests: u64,
}

impl Writer {
    fn run(&mut self, progress: &Progress) -> Vec<Write> {
        let mut writes = Vec::new();
        while !progress.over.load(Ordering::Relaxed) {
            let sent_ms = now_ms();
            let (revision, changes) = self.change();
            writes.push(Write { revision, sent_ms, acked_ms: now_ms(), changes });
            progress.writes.fetch_add(1, Ordering::Relaxed);
            self.dice.wait(1..20);
        }
        writes
    }

    fn change(&mut self) -> (u64, Vec<Change>) {
        let changes = match (self.dice.below(20), self.lease.clone()) {
            (0, Some((lease, anchor))) => return (self.revoke(&lease, &anchor), vec![Change::Revoke(lease)]),
            (0..=2, None) => vec![self.grant()],
            // One key, or up to ten. With the set, the transaction always takes a revision.
            (3..=6, _) => {
                let mut prefix = self.key();
                prefix.truncate(prefix.len() - usize::from(self.dice.chance(25)));
                vec![Change::DeletePrefix(prefix), self.set(format!("{}deletes", self.prefix), None)]
            }
            (_, lease) => {
                let mut keys: Vec<String> = (0..self.dice.within(1..4)).map(|_| self.key()).collect();
                keys.sort();
                keys.dedup();
                let lease = lease.filter(|_| self.dice.chance(40)).map(|(lease, _)| lease);
                keys.into_iter().map(|key| self.set(key, lease.clone())).collect()
            }
        };
        let operation = |change: &Change| match change {
            Change::Set { key, value, lease: None } => json!({"set": {"key": key, "value": value}}),
            Change::Set { key, value, lease: Some(lease) } => {
                json!({"set": {"key": key, "value": value, "lease": lease.id}})
            }
            Change::DeletePrefix(prefix) => json!({"delete": {"prefix": prefix}}),
            Change::Revoke(_) => unreachable!("a revocation is no transaction"),
        };
        let answer =
            self.once("/v1/txn", &json!({"then": changes.iter().map(operation).collect::<Vec<_>>()}));
        (answer["revision"].as_u64().unwrap(), changes)
    }

    fn key(&mut self) -> String {
        format!("{}k{:02}", self.prefix, self.dice.below(KEYS_PER_WRITER))
    }

    fn set(&mut self, key: String, lease: Option<Lease>) -> Change {
        Change::Set { key, value: format!("{:x}", self.dice.below(u64::MAX)), lease }
    }

    fn grant(&mut self) -> Change {
        let ttl = format!("{}s", TTL_SECONDS_MIN + self.requests);
        let lease = lease_of(&self.once("/v1/leases", &json!({ "ttl": ttl })));
        let anchor = format!("{}lease-{}", self.prefix, lease.id);
        self.lease = Some((lease.clone(), anchor.clone()));
        self.set(anchor, Some(lease))
    }

    fn revoke(&mut self, lease: &Lease, anchor: &str) -> u64 {
        self.lease = None;
        let answer = self.until_answered(Request::delete(format!("/v1/leases/{}?timeout=1s", lease.id)));
        if answer.status == 200 {
            return answer.json()["revision"].as_u64().unwrap();
        }
        // An earlier attempt has revoked it, and its answer was lost.
        let versions = self.until_answered(Request::get(format!("/v1/history?key={anchor}&timeout=1s")));
        versions.json()["versions"][0]["revision"].as_u64().unwrap()
    }

    fn once(&mut self, path: &str, body: &Value) -> Value {
        self.requests += 1;
        let request = Request::post(format!("{path}?timeout=1s"), body.to_string());
        let key = format!("{}{}", self.prefix, self.requests);
        let answer = self.until_answered(request.header("Idempotency-Key", &key));
        assert_eq!(answer.status, 200, "{path} {body}: {}", answer.text());
        answer.json()
    }

    fn until_answered(&mut self, request: Request) -> Response {
        let request = request.limit(ATTEMPT_LIMIT);
        eventually(&format!("a node answers {}", request.target), WRITE_LIMIT, || {
            let failure = match self.clients[0].send(&request) {
                Ok(answer) if answer.status != 429 && answer.status < 500 => return Ok(answer),
                Ok(answer) => answer.text(),
                Err(failure) => failure.to_string(),
            };
            self.clients.rotate_left(1);
            Err(failure)
        })
    }
}
