//! Conditional writes, and requests with an idempotency key.

use std::path::Path;

use vaultdb_kv::{
    version, Applied, ApplyResult, Command, Condition, ConditionalWrite, IdempotencyKey, Write,
};
use vaultdb_storage::{LogId, Op, StateMachine, StoreOptions};

use crate::common::store::{key, open, tiny, transfer};

/// A store, and the term and clock of the next entry.
struct Log {
    store: StateMachine,
    index: u64,
    term: u64,
    leader_ms: u64,
}

impl Log {
    fn new(store: StateMachine) -> Self {
        Self { store, index: 0, term: 1, leader_ms: 0 }
    }

    fn entry(&mut self, mut conditional: ConditionalWrite) -> (LogId, Op) {
        self.index += 1;
        if let Some(attempt) = &mut conditional.attempt {
            attempt.leader_ms = self.leader_ms;
        }
        (
            LogId { term: self.term, index: self.index },
            Op::Command(Command::ConditionalWrite(Box::new(conditional)).into()),
        )
    }

    fn apply(&mut self, conditional: ConditionalWrite) -> Applied {
        let entry = self.entry(conditional);
        self.store.apply(&[entry]).unwrap().pop().unwrap()
    }

    fn raise_version(&mut self, to: u32) {
        self.index += 1;
        let entry =
            (LogId { term: self.term, index: self.index }, Op::Command(Command::RaiseVersion { to }.into()));
        self.store.apply(&[entry]).unwrap();
    }

    fn reopen(mut self, dir: &Path) -> Self {
        self.store.flush().unwrap();
        drop(self.store);
        self.store = open(dir);
        self
    }

    /// Sets key 1 with an idempotency key.
    fn named(&mut self, name: &str, value: &'static str) -> Applied {
        self.apply(named(name, value))
    }
}

fn set(value: &'static str) -> Write {
    Write::Set { pairs: vec![(key(1), value.into())] }
}

fn named(name: &str, value: &'static str) -> ConditionalWrite {
    ConditionalWrite::new(set(value), vec![], Some(IdempotencyKey::new(name).unwrap()))
}

fn value(store: &StateMachine) -> Option<String> {
    store.get(&key(1)).unwrap().map(|found| String::from_utf8(found.value.to_vec()).unwrap())
}

fn revision(answer: &Applied) -> u64 {
    assert_eq!(answer.result, ApplyResult::Set);
    answer.revision
}

/// Also within one batch. A write whose condition fails changes neither the data nor the revision.
#[test]
fn conditions_see_all_earlier_entries() {
    for in_memory in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let store = if in_memory { StateMachine::in_memory(tiny()) } else { open(dir.path()) };
        let mut log = Log::new(store);
        let mut run = Vec::new();
        for (write, condition) in [
            (set("a"), Condition::Absent),
            (set("b"), Condition::Absent),
            (set("b"), Condition::Revisions(vec![1])),
            (set("c"), Condition::Revisions(vec![1])),
            (Write::Delete { key: key(1) }, Condition::NotRevisions(vec![2])),
            (Write::Delete { key: key(1) }, Condition::Present),
            (Write::Delete { key: key(1) }, Condition::Present),
        ] {
            run.push(log.entry(ConditionalWrite::new(write, vec![condition], None)));
        }
        let failed = |current| ApplyResult::ConditionFailed { current };
        let expected = [
            (1, ApplyResult::Set),
            (1, failed(Some(1))),
            (2, ApplyResult::Set),
            (2, failed(Some(2))),
            (2, failed(Some(2))),
            (3, ApplyResult::Deleted { existed: true }),
            (3, failed(None)),
        ];
        let answers = log.store.apply(&run).unwrap();
        let got: Vec<_> = answers.into_iter().map(|answer| (answer.revision, answer.result)).collect();
        assert_eq!(got, expected);
        assert_eq!((log.store.revision(), value(&log.store)), (3, None));
        // Read from the engine, since absent keys are not cached.
        let answer = log.apply(ConditionalWrite::new(set("d"), vec![Condition::Present], None));
        assert_eq!(answer.result, failed(None));
        assert_eq!(revision(&log.apply(ConditionalWrite::new(set("d"), vec![Condition::Absent], None))), 4);
    }
}

/// A repeated request gets its first answer, also if a condition failed. Another request with the same key is refused.
#[test]
fn repeated_request_is_not_applied_again() {
    let mut log = Log::new(StateMachine::in_memory(tiny()));
    let first = log.named("a", "one");
    assert_eq!(revision(&log.named("b", "two")), 2);
    assert_eq!(log.named("a", "one"), first);
    assert_eq!(value(&log.store).as_deref(), Some("two"));
    let reused = log.named("a", "other");
    assert_eq!((reused.revision, reused.result), (2, ApplyResult::IdempotencyKeyReused));

    let create = || {
        let name = IdempotencyKey::new("create").unwrap();
        ConditionalWrite::new(set("new"), vec![Condition::Absent], Some(name))
    };
    let refused = log.apply(create());
    assert_eq!(refused.result, ApplyResult::ConditionFailed { current: Some(2) });
    log.apply(ConditionalWrite::new(Write::Delete { key: key(1) }, vec![], None));
    assert_eq!(log.apply(create()), refused, "the condition holds now, but the first answer stands");
    assert_eq!(value(&log.store), None);
}

/// The oldest record is removed first, in one batch, in many, and with a restart after each.
/// A node must replay the log of an earlier cluster version with the same results.
#[test]
fn records_are_bounded() {
    let records_max = tiny().idempotency.records_max;
    for later in [records_max - 1, records_max] {
        for cut in ["each", "one run", "reopened"] {
            let dir = tempfile::tempdir().unwrap();
            let mut log = Log::new(open(dir.path()));
            let names = (0..later).map(|n| format!("later-{n}"));
            let names: Vec<String> =
                std::iter::once("first".into()).chain(names).chain(["first".into()]).collect();
            let run: Vec<_> = names.iter().map(|name| log.entry(named(name, "x"))).collect();
            let answers = if cut == "one run" {
                log.store.apply(&run).unwrap()
            } else {
                let mut answers = Vec::new();
                for entry in run {
                    answers.extend(log.store.apply(&[entry]).unwrap());
                    if cut == "reopened" {
                        log.store.flush().unwrap();
                        drop(log.store);
                        log.store = open(dir.path());
                    }
                }
                answers
            };
            let repeated = answers.last().unwrap();
            let is_kept = later < records_max;
            assert_eq!(*repeated == answers[0], is_kept, "{later} later, {cut}");
            let revision = if is_kept { later + 1 } else { later + 2 };
            assert_eq!(log.store.revision(), revision as u64, "{later} later, {cut}");
        }
    }
}

/// Time is measured by the leader's clock, which only requests with an idempotency key advance.
#[test]
fn records_expire() {
    let retention_ms = tiny().idempotency.retention_ms;
    for (age_ms, is_kept) in [(retention_ms - 1, true), (retention_ms, false)] {
        let mut log = Log::new(StateMachine::in_memory(tiny()));
        log.leader_ms = 5_000;
        let first = log.named("a", "one");
        log.leader_ms += age_ms;
        let again = log.named("a", "one");
        assert_eq!(again == first, is_kept, "after {age_ms} ms");
    }
}

/// A clock that is far ahead or behind neither expires the records of earlier terms nor keeps them forever.
#[test]
fn records_survive_wrong_clocks() {
    let retention_ms = tiny().idempotency.retention_ms;
    let mut log = Log::new(StateMachine::in_memory(tiny()));
    log.leader_ms = 1_000;
    let first = log.named("a", "one");
    for (term, leader_ms) in [(2, u64::MAX), (3, 0), (4, u64::MAX / 2)] {
        (log.term, log.leader_ms) = (term, leader_ms);
        assert_eq!(log.named("a", "one"), first, "term {term}");
        log.leader_ms = leader_ms.saturating_add(retention_ms / 4);
        assert_eq!(log.named("a", "one"), first, "term {term}");
    }
    // Half of the retention passed in terms 3 and 4.
    log.leader_ms += retention_ms / 2;
    assert_ne!(log.named("a", "one"), first);
}

fn records_of(log: &mut Log) -> Vec<Applied> {
    (0..tiny().idempotency.records_max).map(|n| log.named(&format!("n-{n}"), "x")).collect()
}

/// With their age, on disk and in memory.
#[test]
fn records_survive_restarts_and_snapshots() {
    let retention_ms = tiny().idempotency.retention_ms;
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let open = |dir: &Path, in_memory: bool| match in_memory {
        true => StateMachine::in_memory(tiny()),
        false => open(dir),
    };
    for in_memory in [false, true] {
        let mut log = Log::new(open(a.path(), in_memory));
        let answers = records_of(&mut log);
        if !in_memory {
            log.store.flush().unwrap();
            drop(log.store);
            log.store = open(a.path(), in_memory);
            assert_eq!(records_of(&mut log), answers);
        }
        let snapshot = log.store.build_snapshot().unwrap();
        let peer = open(b.path(), in_memory);
        peer.install_snapshot(&transfer(&snapshot, &peer, 1_000)).unwrap();
        log.store = peer;
        log.leader_ms += retention_ms - 1;
        assert_eq!(records_of(&mut log), answers, "in memory: {in_memory}");
        log.leader_ms += 1;
        assert_ne!(records_of(&mut log), answers, "in memory: {in_memory}");
    }
}

/// Returns a log in which the record of "first" has been discarded.
fn log_with_discarded_record(store: StateMachine) -> Log {
    let mut log = Log::new(store);
    log.raise_version(version::DISCARDED_KEYS);
    log.named("first", "one");
    records_of(&mut log);
    log
}

fn is_discarded(log: &mut Log) -> bool {
    let before = log.store.revision();
    let is_discarded = log.named("first", "one").result == ApplyResult::ResponseDiscarded;
    assert_eq!(log.store.revision() == before, is_discarded);
    is_discarded
}

#[test]
fn no_number_of_later_requests_lets_a_retry_be_applied_again() {
    let records_max = tiny().idempotency.records_max;
    for later in [records_max - 1, records_max, 50 * records_max] {
        for batch in [1, 4, 1_000] {
            let mut log = Log::new(StateMachine::in_memory(tiny()));
            log.raise_version(version::DISCARDED_KEYS);
            let mut entries = vec![log.entry(named("first", "x"))];
            entries.extend((0..later).map(|n| log.entry(named(&format!("later-{n}"), "x"))));
            entries.push(log.entry(named("first", "x")));
            let answers: Vec<_> =
                entries.chunks(batch).flat_map(|run| log.store.apply(run).unwrap()).collect();
            let expected =
                if later < records_max { ApplyResult::Set } else { ApplyResult::ResponseDiscarded };
            assert_eq!(answers.last().unwrap().result, expected, "{later} later, batches of {batch}");
            assert_eq!(log.store.revision(), answers[0].revision + later as u64);
        }
    }
}

#[test]
fn discarded_keys_survive_restarts_and_snapshots() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut restarted = log_with_discarded_record(open(dirs[0].path())).reopen(dirs[0].path());
    assert!(is_discarded(&mut restarted));

    let in_memory = || StateMachine::in_memory(tiny());
    for (store, peer) in [(open(dirs[1].path()), open(dirs[2].path())), (in_memory(), in_memory())] {
        let mut log = log_with_discarded_record(store);
        let snapshot = log.store.build_snapshot().unwrap();
        peer.install_snapshot(&transfer(&snapshot, &peer, 1_000)).unwrap();
        log.store = peer;
        assert_eq!(log.store.discarded_keys(), 1);
        assert!(is_discarded(&mut log));
    }
}

#[test]
fn discarded_keys_expire_in_memory_and_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_with_discarded_record(open(dir.path())).reopen(dir.path());
    log.leader_ms += tiny().idempotency.key_lifetime().as_millis() as u64;
    assert!(!is_discarded(&mut log));
    assert_eq!(log.store.discarded_keys(), 0);
    assert_eq!(log.reopen(dir.path()).store.discarded_keys(), 0);
}

#[test]
fn a_client_that_retries_an_unknown_outcome_for_ever_is_never_applied_again() {
    let mut log = log_with_discarded_record(StateMachine::in_memory(tiny()));
    for _ in 0..5 {
        log.leader_ms += tiny().idempotency.retention_ms - 1;
        assert!(is_discarded(&mut log));
    }
}

#[test]
fn records_are_not_counted_as_keys() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions::default();
    let mut log = Log::new(StateMachine::open(dir.path(), options.clone()).unwrap());
    for n in 0..500 {
        log.named(&format!("n-{n}"), "x");
    }
    log.store.flush().unwrap();
    drop(log.store);
    let store = StateMachine::open(dir.path(), options).unwrap();
    assert!(store.stats().keys_estimate < 20, "{:?}", store.stats());
}
