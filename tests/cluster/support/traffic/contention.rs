//! Clients that access a few keys concurrently through all nodes. They record every operation and its response for
//! the linearizability checker: reads, writes, deletes, increments, conditional writes, moves and copies, through every route.

mod copies;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::dice::Dice;
use super::http::{Client, Failure, Request, Response};
use super::load::{judge_answer, Outcome};
use crate::support::checks::counters::{assign_unknown_sums, increment_to};
use crate::support::operations::{Action, Answer, Histories, Operation};
use crate::support::violation::{violations, Violation};
use crate::support::wait::eventually;

/// How long to wait after a request's own timeout, since a paused node does not respond.
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// Pause after a failure, because refused connections return immediately.
const FAILED_REST: Duration = Duration::from_millis(20);
/// Maximum number of operations on one node before a client uses the next.
const STAY_MAX: u64 = 8;
/// This ends the name of the key that is only incremented and read.
const COUNTER: &str = "counter";
const COUNTER_PERCENT: u64 = 20;
const COPY_PERCENT: u64 = 30;

#[derive(Debug, Clone)]
pub struct ContentionPlan {
    /// Prefix of all keys.
    pub prefix: String,
    pub clients: usize,
    pub keys: usize,
    /// `?consistency=` of reads.
    pub level: String,
    /// Pause after each operation, which keeps the history small enough to check.
    pub rest: Duration,
    /// `?timeout=` of each request.
    pub timeout: Duration,
    pub seed: u64,
}

impl ContentionPlan {
    pub fn new(level: &str, seed: u64) -> Self {
        Self {
            prefix: "contended".to_owned(),
            clients: 8,
            keys: 4,
            level: level.to_owned(),
            rest: Duration::from_millis(5),
            timeout: Duration::from_secs(1),
            seed,
        }
    }
}

pub struct Contention {
    over: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Recorder>>,
}

impl Contention {
    pub fn start(ports: &[u16], plan: &ContentionPlan) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let zero = Instant::now();
        let clients = (0..plan.clients)
            .map(|client| {
                let mut recorder = Recorder {
                    client,
                    plan: plan.clone(),
                    zero,
                    clients: ports.iter().map(|port| Client::new(*port)).collect(),
                    dice: Dice::new(plan.seed.wrapping_add(client as u64)),
                    tags: BTreeMap::new(),
                    written: 0,
                    histories: Histories::new(),
                    surprises: Vec::new(),
                };
                let (over, answered) = (over.clone(), answered.clone());
                thread::spawn(move || {
                    recorder.run(&over, &answered);
                    recorder
                })
            })
            .collect();
        Self { over, answered, clients }
    }

    /// Waits for `more` operations that take effect or return a result.
    pub fn wait_answered(&self, more: u64, limit: Duration) {
        let goal = self.answered.load(Ordering::Relaxed) + more;
        let what = format!("{more} more operations on contended keys are answered");
        eventually(&what, limit, || match self.answered.load(Ordering::Relaxed) {
            now if now >= goal => Ok(()),
            now => Err(format!("{now} of {goal}")),
        });
    }

    /// Stops the load and returns the recorded operations.
    pub fn end(mut self) -> Record {
        self.over.store(true, Ordering::Relaxed);
        let mut record = Record::default();
        for client in self.clients.drain(..) {
            let recorder = client.join().expect("a client does not panic");
            for (key, mut history) in recorder.histories {
                record.histories.entry(key).or_default().append(&mut history);
            }
            record.surprises.extend(recorder.surprises);
        }
        for (_, history) in record.histories.iter_mut().filter(|(key, _)| key.ends_with(COUNTER)) {
            assign_unknown_sums(history);
        }
        record
    }

    /// Stops the load; panics unless the history is linearizable. Returns a summary.
    pub fn stop(self) -> String {
        self.end().verify()
    }
}

impl Drop for Contention {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

/// The recorded operations of all clients.
#[derive(Default)]
pub struct Record {
    pub histories: Histories,
    /// Responses that violate the documented behaviour.
    pub surprises: Vec<String>,
}

impl Record {
    pub fn violations(&self) -> Vec<Violation> {
        violations(&self.histories)
    }

    /// One line with the number of operations by outcome.
    pub fn summary(&self) -> String {
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        for operation in self.histories.values().flatten() {
            let kind = match (&operation.action, &operation.answer) {
                (_, Answer::Found(_)) => "reads",
                (_, Answer::Done) => "writes",
                (_, Answer::Deleted(_)) => "deletes",
                (_, Answer::Refused) => "conditions refused",
                (Action::Read, Answer::Failed(_) | Answer::Unknown(_)) => "reads without an answer",
                (_, Answer::Failed(_)) => "not applied",
                (_, Answer::Unknown(_)) => "unknown",
            };
            *kinds.entry(kind).or_default() += 1;
        }
        format!("{} contended keys: {kinds:?}", self.histories.len())
    }

    /// Panics unless the history is linearizable; returns the summary.
    pub fn verify(&self) -> String {
        let began = Instant::now();
        let found: Vec<String> = self.violations().iter().map(Violation::to_string).collect();
        assert!(
            found.is_empty(),
            "{}; {} keys are wrong:\n{}",
            self.summary(),
            found.len(),
            found.join("\n")
        );
        assert!(self.surprises.is_empty(), "against the contract: {:#?}", self.surprises);
        format!("{}, linearizable (checked in {:?})", self.summary(), began.elapsed())
    }
}

/// One client and its recorded operations.
struct Recorder {
    client: usize,
    plan: ContentionPlan,
    /// Common start time of all clients.
    zero: Instant,
    clients: Vec<Client>,
    dice: Dice,
    /// The last value of each key that this client knows, with its ETag.
    tags: BTreeMap<String, (String, String)>,
    written: u64,
    histories: Histories,
    surprises: Vec<String>,
}

impl Recorder {
    fn run(&mut self, over: &AtomicBool, answered: &AtomicU64) {
        let nodes = self.clients.len() as u64;
        let (mut node, mut stay) = (0, 0);
        while !over.load(Ordering::Relaxed) {
            if stay == 0 {
                node = self.dice.below(nodes) as usize;
                stay = 1 + self.dice.below(STAY_MAX);
            }
            stay -= 1;
            if self.operate(node) {
                answered.fetch_add(1, Ordering::Relaxed);
                thread::sleep(self.plan.rest);
            } else {
                stay = 0;
                thread::sleep(FAILED_REST);
            }
        }
    }

    /// Runs one operation; returns whether it got a response other than a failure.
    fn operate(&mut self, node: usize) -> bool {
        let is_counter = self.dice.chance(COUNTER_PERCENT);
        let name =
            if is_counter { COUNTER.into() } else { self.dice.below(self.plan.keys as u64).to_string() };
        let key = format!("{}-{name}", self.plan.prefix);
        let action = self.choose(&key);
        let request = self.request(&key, &action);
        let now = |zero: Instant| u64::try_from(zero.elapsed().as_nanos()).expect("a test is short");
        let began_ns = now(self.zero);
        let (answer, action) = if is_counter && action != Action::Read {
            self.increment(&key, node)
        } else if !matches!(action, Action::Read | Action::Swap { .. }) && self.dice.chance(COPY_PERCENT) {
            (self.copy_or_move(&key, &action, node), action)
        } else {
            let answer = self.clients[node].send(&request);
            match action {
                Action::Read => (self.judge_read(&key, answer), action),
                _ => (self.judge_write(&key, &action, answer), action),
            }
        };
        let ended_ns = now(self.zero);
        let is_answered = !matches!(answer, Answer::Failed(_) | Answer::Unknown(_));
        let operation = Operation { client: self.client, node, action, answer, began_ns, ended_ns };
        self.histories.entry(key).or_default().push(operation);
        is_answered
    }

    /// After an unknown outcome it asks the next node once more, which must not count twice.
    fn increment(&mut self, key: &str, node: usize) -> (Answer, Action) {
        let request =
            Request::post(format!("/v1/incr/{key}?timeout={}ms", self.plan.timeout.as_millis()), "")
                .header("Idempotency-Key", &format!("{key}-{}-{}", self.client, self.written))
                .limit(self.plan.timeout + ANSWER_GRACE);
        let next = (node + 1) % self.clients.len();
        let mut attempt = |node: usize| {
            let answer = self.clients[node].send(&request);
            let sum = answer.as_ref().ok().and_then(|response| response.json()["value"].as_u64());
            let action = increment_to(sum.unwrap_or(0));
            (self.judge_write(key, &action, answer), action)
        };
        match attempt(node) {
            first @ (Answer::Unknown(_), _) => {
                Some(attempt(next)).filter(|second| second.0 == Answer::Done).unwrap_or(first)
            }
            first => first,
        }
    }

    fn choose(&mut self, key: &str) -> Action {
        self.written += 1;
        let value = format!("c{}-{}", self.client, self.written);
        match (self.dice.below(20), self.tags.get(key)) {
            (0..=9, _) => Action::Read,
            (10..=11, _) => Action::Delete,
            (12..=13, _) => Action::Create { value },
            (14..=15, Some((from, _))) => Action::Swap { from: from.clone(), value },
            _ => Action::Write { value },
        }
    }

    fn request(&mut self, key: &str, action: &Action) -> Request {
        let timeout = self.plan.timeout;
        let query = format!("timeout={}ms", timeout.as_millis());
        let (raw, seed) = (format!("/v1/kv/{key}"), format!("/key/{key}"));
        let either = if self.dice.chance(50) { &raw } else { &seed };
        let request = match action {
            Action::Read => Request::get(format!("{either}?consistency={}&{query}", self.plan.level)),
            Action::Delete => Request::delete(format!("{either}?{query}")),
            Action::Write { value } if *either == seed => {
                let body = serde_json::json!({ key: value }).to_string();
                Request::post(format!("/key?{query}"), body)
            }
            Action::Write { value } => Request::put(format!("{raw}?{query}"), value.as_str()),
            Action::Create { value } => {
                Request::put(format!("{raw}?{query}"), value.as_str()).header("If-None-Match", "*")
            }
            Action::Swap { value, .. } => {
                let (_, tag) = &self.tags[key];
                Request::put(format!("{raw}?{query}"), value.as_str()).header("If-Match", tag)
            }
        };
        request.limit(timeout + ANSWER_GRACE)
    }

    fn judge_read(&mut self, key: &str, answer: Result<Response, Failure>) -> Answer {
        let response = match answer {
            Ok(response) => response,
            Err(failure) => return Answer::Failed(failure.to_string()),
        };
        let level = response.header("vault-consistency");
        match (response.status, response.code().as_str()) {
            (200 | 404, _) if level != Some(self.plan.level.as_str()) => {
                self.surprises.push(format!("asked for {}, was answered {level:?}", self.plan.level));
                Answer::Failed("of another level".to_owned())
            }
            (200, _) => {
                let is_raw = response.header("content-type") == Some("application/octet-stream");
                let value = match is_raw {
                    true => Some(response.text()),
                    false => response.json()[key].as_str().map(str::to_owned),
                };
                if let (Some(value), Some(tag)) = (&value, response.header("etag")) {
                    self.tags.insert(key.to_owned(), (value.clone(), tag.to_owned()));
                } else {
                    self.surprises.push(format!("neither value nor tag: {response:?}"));
                }
                Answer::Found(value)
            }
            (404, "key_not_found") => Answer::Found(None),
            (503, "no_leader" | "starting" | "behind") | (429, "overloaded") => {
                Answer::Failed(response.code())
            }
            (other, _) => {
                self.surprises.push(format!("a read was answered {other}: {}", response.text()));
                Answer::Failed(response.code())
            }
        }
    }

    fn judge_write(&mut self, key: &str, action: &Action, answer: Result<Response, Failure>) -> Answer {
        let is_conditional = matches!(action, Action::Create { .. } | Action::Swap { .. });
        let mut tag = None;
        if let Ok(response) = &answer {
            if response.status == 412 && response.code() == "precondition_failed" && is_conditional {
                if response.applied() != "no" {
                    self.surprises.push(format!("refused, but not for certain: {}", response.text()));
                }
                return Answer::Refused;
            }
            if response.status == 200
                && *action == Action::Delete
                && let Some(deleted) = response.json()["deleted"].as_bool()
            {
                return Answer::Deleted(deleted);
            }
            tag = response.header("etag").map(str::to_owned);
        }
        match judge_answer(answer, &mut self.surprises) {
            Outcome::Acked { .. } => {
                if let (Some(value), Some(tag)) = (action.value(), tag) {
                    self.tags.insert(key.to_owned(), (value.to_owned(), tag));
                }
                Answer::Done
            }
            Outcome::Definite { status, code } => Answer::Failed(format!("{status} {code}")),
            Outcome::NotSent => Answer::Failed("not sent".to_owned()),
            Outcome::Unknown { why } => Answer::Unknown(why),
        }
    }
}
