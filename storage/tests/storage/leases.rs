//! How leases end. `history.rs` compares their keys with a model, across restarts and snapshots.

use vaultdb_kv::limits::{KEY_BYTES_MAX, LEASED_KEY_BYTES_MAX};
use vaultdb_kv::{
    version, ApplyResult, Command, Condition, ConditionalWrite, IdempotencyKey, Key, LeaseChoice, LeaseId,
    LeaseTerms, LeaseUpdate, Refusal, Ttl, Value, Write,
};
use vaultdb_storage::{LogId, Op, StateMachine, StoreOptions};

use crate::common::history::{apply, reopen, NEWEST};
use crate::common::store::{key, open};

const TERM: u64 = 3;

struct Store(StateMachine);

fn terms() -> LeaseTerms {
    LeaseTerms { id: LeaseId::random(), ttl: Ttl::MIN, owner: None }
}

fn set(key: String, lease: LeaseChoice) -> Write {
    Write::SetLeased { pairs: vec![(Key::new(key).unwrap(), Value::new())], lease }
}

impl Store {
    fn new() -> Self {
        let store = Self(StateMachine::in_memory(StoreOptions::default()));
        store.apply(Command::RaiseVersion { to: version::HISTORY });
        store
    }

    fn apply(&self, command: impl Into<Command>) -> ApplyResult {
        let log_id = LogId { term: TERM, index: self.0.applied().log_id.map_or(1, |id| id.index + 1) };
        self.0.apply(&[(log_id, Op::Command(command.into().into()))]).unwrap().remove(0).result
    }

    fn lease_with_keys(&self, keys: usize) -> LeaseId {
        let ApplyResult::Leased { id } = self.apply(Write::GrantLease(terms())) else {
            panic!("not granted")
        };
        (0..keys)
            .for_each(|number| drop(self.apply(set(format!("{id}/{number}"), LeaseChoice::Existing(id)))));
        id
    }

    fn expiry(&self, term: u64, ids: &[LeaseId]) -> Command {
        let updates = ids.iter().map(|id| (self.0.leases().get(*id).unwrap().stamp(), LeaseUpdate::Expire));
        Command::UpdateLeases { term, updates: updates.collect() }
    }

    fn leases_and_keys(&self) -> (u64, u64) {
        (self.0.stats().leases, self.0.stats().keys_estimate)
    }
}

/// etcd issues 12528 and 15247: a leader that was stalled revokes leases that its successor has renewed.
#[test]
fn an_expiry_counts_only_in_its_term_and_for_its_grant() {
    let store = Store::new();
    let id = store.lease_with_keys(1);
    store.apply(store.expiry(TERM - 1, &[id]));
    assert_eq!(store.leases_and_keys(), (1, 1));
    let expiry = store.expiry(TERM, &[id]);
    store.apply(expiry.clone());
    assert_eq!(store.leases_and_keys(), (0, 0));
    store.apply(Write::GrantLease(LeaseTerms { id, ..terms() }));
    store.apply(expiry);
    assert_eq!(store.leases_and_keys(), (1, 0));
}

#[test]
fn one_entry_deletes_a_limited_number_of_keys() {
    let store = Store::new();
    let (large, small) = (store.lease_with_keys(3_000), store.lease_with_keys(1));
    let revision = store.0.revision();
    assert_eq!(store.apply(Command::RevokeLease { id: large }), ApplyResult::Revoked { is_complete: false });
    assert_eq!(
        store.apply(set("k".into(), LeaseChoice::Existing(large))),
        ApplyResult::Refused(Refusal::LeaseNotFound)
    );
    store.apply(store.expiry(TERM, &[large, small]));
    assert_eq!(store.leases_and_keys(), (2, 1_001));
    store.apply(store.expiry(TERM, &[small, large]));
    assert_eq!((store.leases_and_keys(), store.0.revision()), ((0, 0), revision + 4));
}

/// Each batch finds the keys in RocksDB, in the write buffer, in its own changes, or in all of them.
#[test]
fn a_revocation_finds_its_keys_wherever_they_are() {
    // The highest id on disk.
    let terms = LeaseTerms { id: LeaseId::new(-1).unwrap(), ..terms() };
    let (id, grant) = (terms.id, Command::from(Write::GrantLease(terms)));
    let attach = |numbers: std::ops::Range<u64>| {
        let pairs = numbers.map(|number| (key(number), Value::new())).collect();
        Command::from(Write::SetLeased { pairs, lease: LeaseChoice::Existing(id) })
    };
    let (detach, revoke) = (|number| Command::Delete { key: key(number) }, Command::RevokeLease { id });
    let (dir, expected) = (tempfile::tempdir().unwrap(), StateMachine::in_memory(StoreOptions::default()));
    let check = |store: &StateMachine, batch: &[Command], left: usize| {
        let one_by_one = batch.chunks(1).flat_map(|command| apply(&expected, command));
        assert_eq!(apply(store, batch), Vec::from_iter(one_by_one));
        assert_eq!(store.checkpoints().last(), expected.checkpoints().last());
        let keys = store.history().unwrap().lease_keys(id, None, usize::MAX).unwrap();
        assert_eq!(
            (keys.len(), store.leases().key_count(id), store.stats().keys_estimate),
            (left, left, left as u64)
        );
    };
    let store = open(dir.path());
    check(&store, &[NEWEST, grant.clone(), attach(1_000..4_000)], 3_000);
    store.flush().unwrap();
    check(&store, &[attach(100..600), detach(1_001)], 3_499);
    check(&store, &[attach(10..20), detach(100), detach(1_002), revoke.clone()], 2_507);
    store.flush().unwrap();
    let store = reopen(store, dir.path());
    check(&store, std::slice::from_ref(&revoke), 1_507);
    check(&store, &[revoke.clone(), revoke.clone(), grant, attach(10..20), revoke], 0);
}

#[test]
fn a_write_with_a_ttl_leaves_one_lease_or_none() {
    let store = Store::new();
    let create = |name| {
        let write = set("k".into(), LeaseChoice::New(terms()));
        let write = ConditionalWrite::new(write, vec![Condition::Absent], IdempotencyKey::new(name).ok());
        store.apply(Command::ConditionalWrite(write.into()))
    };
    assert_eq!(create("repeated"), create("repeated"));
    assert_eq!(create("other"), ApplyResult::ConditionFailed { current: Some(2) });
    assert_eq!(store.leases_and_keys(), (1, 1));
}

#[test]
fn the_names_of_leased_keys_are_limited() {
    let store = Store::new();
    let (id, prefix) = (store.lease_with_keys(0), "k".repeat(KEY_BYTES_MAX - 8));
    let attach = |number: usize| store.apply(set(format!("{number:08}{prefix}"), LeaseChoice::Existing(id)));
    let refused = (0..LEASED_KEY_BYTES_MAX / KEY_BYTES_MAX)
        .map(attach)
        .find(|result| *result != ApplyResult::Leased { id });
    assert_eq!(refused, Some(ApplyResult::Refused(Refusal::TooManyLeases)));
    assert_eq!(attach(0), ApplyResult::Leased { id });
}
