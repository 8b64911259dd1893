//! Helpers for tests of the state machine: a model, and commands generated from a seed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use vaultdb_kv::users::{PasswordHash, Permission, Rights, UserChange};
use vaultdb_kv::{
    access, Applied, ApplyResult, Attempt, Command, Condition, ConditionalWrite, Grants, IdempotencyKey, Key,
    MemberAddr, Revision, Token, Tokens, Versioned, Write,
};
use vaultdb_storage::{
    AppliedState, CommitStatus, IdempotencyLimits, LogId, Op, Snapshot, SnapshotMeta, StateMachine,
    StorageError, StoreOptions, Thresholds,
};

pub const KEYS: u64 = 24;

pub fn key(number: u64) -> Key {
    // Some keys are longer than the engine's buffer on the stack.
    let padding = if number % 8 == 7 { "x".repeat(200) } else { String::new() };
    Key::new(format!("key-{number}{padding}")).expect("within the limits")
}

/// Memtables are flushed, cache entries evicted, ranges split and transactions written to files all the time.
pub fn tiny() -> StoreOptions {
    StoreOptions {
        cache_bytes: 4 << 10,
        block_cache_bytes: 64 << 10,
        write_buffer_bytes: 64 << 10,
        idempotency: IdempotencyLimits { records_max: 6, retention_ms: 600 },
        thresholds: Thresholds { blob_bytes_min: 400, range_bytes_max: 1_200, txn_bytes_max: 1_000 },
        ..StoreOptions::default()
    }
}

pub fn open(dir: &Path) -> StateMachine {
    StateMachine::open(dir, tiny()).expect("open the store")
}

/// The expected state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Model {
    pub data: BTreeMap<Key, Versioned>,
    pub applied: AppliedState,
    tokens: Tokens,
    /// Requests with an idempotency key, oldest first, each with the time of its answer.
    attempts: Vec<(Attempt, u64, Applied)>,
    elapsed_ms: u64,
    /// Term and clock of the last of them.
    last_reading: (u64, u64),
}

impl Model {
    /// Registrations are not supported.
    pub fn apply(&mut self, log_id: LogId, op: &Op) -> Applied {
        self.applied.log_id = Some(log_id);
        let result = match op {
            Op::Blank => ApplyResult::None,
            Op::Membership(membership) => {
                self.applied.membership = Some((log_id, membership.clone()));
                ApplyResult::None
            }
            Op::Command(command) => return self.apply_command(log_id, command),
        };
        Applied { revision: self.applied.revision, result }
    }

    fn apply_command(&mut self, log_id: LogId, command: &Command) -> Applied {
        let result = match command {
            Command::Set { pairs } => {
                self.applied.revision += 1;
                for (key, value) in pairs {
                    let revision: Revision = self.applied.revision;
                    self.data.insert(key.clone(), Versioned::new(value.clone(), revision));
                }
                ApplyResult::Set
            }
            Command::Delete { key } => {
                self.applied.revision += 1;
                ApplyResult::Deleted { existed: self.data.remove(key).is_some() }
            }
            Command::RaiseVersion { to } => {
                self.applied.version = self.applied.version.max(*to);
                ApplyResult::None
            }
            Command::CreateToken { token, now_ms } => ApplyResult::Token(self.tokens.create(token, *now_ms)),
            Command::RevokeToken { name } => ApplyResult::Token(self.tokens.revoke(name)),
            Command::ChangeUsers(change) => ApplyResult::Users(self.tokens.change_users(change)),
            Command::ConditionalWrite(conditional) => return self.conditional(log_id, conditional),
            _ => panic!("not in this model"),
        };
        Applied { revision: self.applied.revision, result }
    }

    fn conditional(&mut self, log_id: LogId, conditional: &ConditionalWrite) -> Applied {
        let Some(attempt) = &conditional.attempt else { return self.write_if(log_id, conditional) };
        let (term, last_ms) = self.last_reading;
        if term == log_id.term {
            self.elapsed_ms += attempt.leader_ms.saturating_sub(last_ms);
            self.last_reading.1 = last_ms.max(attempt.leader_ms);
        } else {
            self.last_reading = (log_id.term, attempt.leader_ms);
        }
        let now_ms = self.elapsed_ms;
        self.attempts.retain(|(_, at_ms, _)| now_ms - at_ms < tiny().idempotency.retention_ms);
        match self.attempts.iter().find(|(named, ..)| named.key == attempt.key) {
            Some((named, _, answer)) if named.fingerprint == attempt.fingerprint => answer.clone(),
            Some(_) => Applied { revision: self.applied.revision, result: ApplyResult::IdempotencyKeyReused },
            None => {
                let answer = self.write_if(log_id, conditional);
                self.attempts.push((attempt.clone(), now_ms, answer.clone()));
                if self.attempts.len() > tiny().idempotency.records_max {
                    self.attempts.remove(0);
                }
                answer
            }
        }
    }

    fn write_if(&mut self, log_id: LogId, conditional: &ConditionalWrite) -> Applied {
        let keys: Vec<&Key> = match &conditional.write {
            Write::Set { pairs } => pairs.iter().map(|(key, _)| key).collect(),
            Write::Delete { key } => vec![key],
            _ => vec![],
        };
        for key in keys {
            let current = self.data.get(key).map(|found| found.revision);
            if !conditional.conditions.iter().all(|condition| condition.holds(current)) {
                let result = ApplyResult::ConditionFailed { current };
                return Applied { revision: self.applied.revision, result };
            }
        }
        self.apply(log_id, &Op::Command(Command::from(conditional.write.clone()).into()))
    }

    /// Checks that the store has exactly this state.
    pub fn check(&self, store: &StateMachine) {
        assert_eq!(store.applied(), self.applied);
        assert_eq!(store.revision(), self.applied.revision);
        assert_eq!(*store.tokens(), self.tokens);
        for number in 0..KEYS {
            let key = key(number);
            assert_eq!(store.get(&key).expect("read").as_ref(), self.data.get(&key), "{key:?}");
        }
        let applied = self.applied.log_id.map_or(0, |id| id.index);
        for index in 1..=applied {
            let LogId { term, .. } = at(index);
            assert_eq!(store.commit_status(at(index)), CommitStatus::Committed);
            assert_eq!(store.commit_status(LogId { term: term - 1, index }), CommitStatus::Lost);
            assert_eq!(store.commit_status(LogId { term: term + 1, index }), CommitStatus::Lost);
        }
        let later = LogId { index: applied + 9, ..self.applied.log_id.unwrap_or(at(1)) };
        assert_eq!(store.commit_status(later), CommitStatus::Pending);
        if applied > 0 {
            assert_eq!(store.commit_status(LogId { term: later.term - 1, ..later }), CommitStatus::Lost);
        }
    }
}

/// A deterministic sequence (SplitMix64, Steele et al. 2014).
pub fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The entry at an index, determined by the seed.
pub fn op(seed: u64, index: u64) -> Op {
    let random = mix(seed ^ mix(index));
    let value = |random: u64| {
        let len = if random.is_multiple_of(16) { 5_000 } else { random % 200 };
        Bytes::from(random.to_le_bytes().repeat(len as usize / 8 + 1))
    };
    match random % 16 {
        // Only the first one changes anything.
        0 if random.is_multiple_of(64) => Op::Command(Command::RaiseVersion { to: 1 }.into()),
        0 => Op::Blank,
        1 => Op::Membership(Bytes::from(random.to_le_bytes().to_vec())),
        2 => token(random, index),
        15 if random >> 40 & 1 == 0 => user(random),
        3..=5 => Op::Command(Command::Delete { key: key((random >> 8) % KEYS) }.into()),
        6..=9 => conditional(random, index),
        kind => {
            let pairs =
                (0..=kind % 4).map(|i| (key(mix(random + i) % KEYS), value(mix(random ^ i) >> 3))).collect();
            Op::Command(Command::Set { pairs }.into())
        }
    }
}

/// Adds, changes or deletes one of a few users and roles. One name is also that of a token.
fn user(random: u64) -> Op {
    let (name, role) = (format!("token-{}", 4 + (random >> 8) % 2), format!("role-{}", (random >> 12) % 2));
    let password = Some(PasswordHash(random.to_string()));
    let (key, end) = (vec![b'a' + (random >> 14) as u8 % 2], vec![0]);
    let change = match (random >> 16) % 12 {
        0 | 1 => UserChange::AddUser { name, password },
        2 => UserChange::DeleteUser { name },
        3 => UserChange::SetPassword { name, password },
        4 | 5 => UserChange::GrantRole { user: name, role },
        6 => UserChange::RevokeRole { user: name, role },
        7 | 8 => UserChange::AddRole { name: role },
        9 => UserChange::DeleteRole { name: role },
        10 => {
            UserChange::GrantPermission { role, permission: Permission { key, end, rights: Rights::Write } }
        }
        _ => UserChange::RevokePermission { role, key, end },
    };
    Op::Command(Command::ChangeUsers(change.into()).into())
}

/// Creates or revokes one of a few access tokens. Some expire.
fn token(random: u64, now_ms: u64) -> Op {
    let name = format!("token-{}", (random >> 8) % 5);
    let command = match (random >> 16) % 3 {
        0 => Command::RevokeToken { name },
        kind => {
            let grants = Grants { admin: random >> 24 & 1 == 0, ..Grants::default() };
            let hash = access::token_hash(&random.to_string());
            let token = Token { name, hash, grants, expires_ms: (kind == 1).then_some(now_ms + 50) };
            Command::CreateToken { token: Box::new(token), now_ms }
        }
    };
    Op::Command(command.into())
}

/// A conditional write. Those with an idempotency key mostly repeat each other.
fn conditional(random: u64, index: u64) -> Op {
    let name = (random >> 8) % 8;
    let is_named = random >> 16 & 3 > 0;
    // A few requests reuse the key of another one.
    let what = if is_named { name + 8 * u64::from(random >> 24 & 7 == 0) } else { random >> 32 };
    let write = match what % 3 {
        0 => Write::Delete { key: key(what % KEYS) },
        count => Write::Set {
            pairs: (0..count).map(|i| (key((what + i) % KEYS), Bytes::from(what.to_string()))).collect(),
        },
    };
    let conditions = match what % 5 {
        0 => vec![],
        1 => vec![Condition::Absent],
        2 => vec![Condition::Present],
        // Some of the likely revisions, so that the condition sometimes holds.
        3 => vec![Condition::Revisions((0..index).step_by(2).collect())],
        _ => vec![Condition::Present, Condition::NotRevisions((0..index).step_by(3).collect())],
    };
    let key = is_named.then(|| IdempotencyKey::new(format!("name-{name}")).expect("visible"));
    let mut conditional = ConditionalWrite::new(write, conditions, key);
    if let Some(attempt) = &mut conditional.attempt {
        attempt.leader_ms = index * 20 + random % 50;
    }
    Op::Command(Command::ConditionalWrite(Box::new(conditional)).into())
}

pub fn register(name: &str, instance: &str) -> Op {
    let addr = MemberAddr { raft: format!("{name}:1"), http: format!("{name}:2") };
    Op::Command(Command::RegisterNode { name: name.into(), instance: Some(instance.into()), addr }.into())
}

pub fn set(pairs: &[(u64, &'static str)]) -> Op {
    let pairs = pairs.iter().map(|(number, value)| (key(*number), Bytes::from_static(value.as_bytes())));
    Op::Command(Command::Set { pairs: pairs.collect() }.into())
}

/// The term changes every 40 entries.
pub fn at(index: u64) -> LogId {
    LogId { term: 1 + index / 40, index }
}

/// Sends a snapshot to another store in chunks of `bytes`.
pub fn transfer(snapshot: &Snapshot, to: &StateMachine, bytes: usize) -> Snapshot {
    let meta: SnapshotMeta = snapshot.meta().clone();
    let mut receiver = to.receive_snapshot(meta.clone()).expect("begin");
    for (file, described) in meta.files.iter().enumerate() {
        let mut offset = receiver.received()[file];
        while offset < described.bytes {
            let chunk = snapshot.read_chunk(file, offset, bytes).expect("read");
            receiver.write_chunk(file, offset, &chunk, crc32fast::hash(&chunk)).expect("take");
            offset += chunk.len() as u64;
        }
    }
    receiver.finish().expect("whole")
}

/// The names in a directory, sorted.
pub fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir)
        .expect("list")
        .map(|entry| entry.expect("list").file_name().into_string().expect("UTF-8"))
        .collect();
    names.sort();
    names
}

/// The value of `key(number)`.
pub fn value(store: &StateMachine, number: u64) -> Option<String> {
    let found = store.get(&key(number)).expect("read");
    found.map(|found| String::from_utf8(found.value.to_vec()).expect("UTF-8"))
}

/// Panics unless the operation was refused.
pub fn refused<T>(result: Result<T, StorageError>) -> bool {
    match result.map(drop) {
        Err(StorageError::Refused { .. }) => true,
        other => panic!("not refused: {other:?}"),
    }
}
