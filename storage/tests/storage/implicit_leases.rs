//! The lease that a write creates ends when its last key leaves it, unless a client has renewed it.

use std::ops::Range;

use vaultdb_kv::transaction::{Attach, Operation, Txn};
use vaultdb_kv::{
    version, Command, Interest, KeyBounds, KeySet, LeaseChoice, LeaseId, LeaseTerms, LeaseUpdate, Ttl, Value,
    Write,
};
use vaultdb_storage::{StateMachine, StoreOptions};

use crate::common::history::{apply, reopen};
use crate::common::store::{key, open};

const BEGIN: Command = Command::RaiseVersion { to: version::IMPLICIT_LEASES };

fn id(number: i64) -> LeaseId {
    LeaseId::new(number).unwrap()
}

fn terms(lease: i64) -> LeaseTerms {
    LeaseTerms { id: id(lease), ttl: Ttl::try_from(3_600).unwrap(), owner: Some("app".into()) }
}

fn put_with_ttl(number: u64, lease: i64) -> Command {
    Write::SetLeased { pairs: vec![(key(number), Value::new())], lease: LeaseChoice::New(terms(lease)) }
        .into()
}

fn attach(number: u64, lease: i64) -> Operation {
    Operation::Set {
        key: key(number),
        value: Some(Value::new()),
        lease: Attach::To(Some(id(lease))),
        with_before: false,
    }
}

fn txn(success: impl Into<Vec<Operation>>) -> Command {
    Write::Txn(Txn { success: success.into(), ..Txn::default() }.into()).into()
}

fn delete(number: u64) -> Command {
    Command::Delete { key: key(number) }
}

fn sessions(numbers: Range<u64>) -> Vec<Command> {
    numbers.map(|number| put_with_ttl(number, number as i64 + 1)).collect()
}

fn leases(store: &StateMachine) -> Vec<i64> {
    store.leases().after(None).map(|lease| lease.terms.id.get()).collect()
}

/// Returns the leases that are left. They must not depend on where batches begin.
fn leases_after(commands: &[Command]) -> Vec<i64> {
    let [batched, single] = [(); 2].map(|()| StateMachine::in_memory(StoreOptions::default()));
    let one_by_one = Vec::from_iter(commands.chunks(1).flat_map(|command| apply(&single, command)));
    assert_eq!(apply(&batched, commands), one_by_one);
    assert_eq!(*batched.leases(), *single.leases());
    leases(&single)
}

#[test]
fn every_way_to_take_the_last_key_ends_the_lease() {
    let permanent = Command::Set { pairs: vec![(key(0), Value::new())] };
    let range = txn([Operation::delete(KeySet::Range(KeyBounds::default()))]);
    for command in [delete(0), permanent, range] {
        assert_eq!(leases_after(&[BEGIN, put_with_ttl(0, 1), command]), [0; 0]);
    }
    assert_eq!(leases_after(&[BEGIN, put_with_ttl(0, 1), put_with_ttl(0, 2), put_with_ttl(0, 3)]), [3]);
}

#[test]
fn the_lease_lasts_while_it_has_a_key() {
    let shared = [BEGIN, put_with_ttl(0, 1), txn([attach(0, 1), attach(1, 1)]), delete(0), delete(1)];
    assert_eq!(leases_after(&shared[..4]), [1]);
    assert_eq!(leases_after(&shared), [0; 0]);
    let rename = txn([Operation::delete(KeySet::One(key(0))), attach(1, 1)]);
    assert_eq!(leases_after(&[BEGIN, put_with_ttl(0, 1), rename]), [1]);
}

#[test]
fn only_an_implicit_grant_ends_with_its_key() {
    let after = |grant: Write| leases_after(&[BEGIN, grant.into(), txn([attach(0, 1)]), delete(0)]);
    assert_eq!(after(Write::GrantLease(terms(1))), [1]);
    assert_eq!(after(Write::GrantImplicitLease(terms(1))), [0; 0]);
}

/// A replica of release 0.8.0 keeps such a lease, so all others must.
#[test]
fn leases_of_an_earlier_cluster_version_stay() {
    let earlier = Command::RaiseVersion { to: version::IMPLICIT_LEASES - 1 };
    assert_eq!(leases_after(&[earlier, put_with_ttl(0, 1), put_with_ttl(0, 2), BEGIN, delete(0)]), [1, 2]);
}

#[test]
fn only_a_renewal_makes_the_lease_explicit() {
    for (saved, expected) in [(None, vec![1]), (Some(Ttl::MIN), vec![])] {
        let store = StateMachine::in_memory(StoreOptions::default());
        apply(&store, &[BEGIN, put_with_ttl(0, 1)]);
        let updates = vec![(store.leases().get(id(1)).unwrap().stamp(), LeaseUpdate::SaveRemaining(saved))];
        let term = store.applied().log_id.unwrap().term;
        apply(&store, &[Command::UpdateLeases { term, updates }, delete(0)]);
        assert_eq!(leases(&store), expected);
    }
}

/// The delete is too large for memory, so its events go straight to files.
#[test]
fn a_large_delete_after_a_restart_ends_all_leases() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    apply(&store, &[BEGIN]);
    apply(&store, &sessions(0..3_000));
    store.flush().unwrap();
    let store = reopen(store, dir.path());
    assert_eq!(leases(&store).len(), 3_000);
    apply(&store, &[txn([Operation::delete(KeySet::Range(KeyBounds::default()))])]);
    assert_eq!(leases(&store), [0; 0]);
    store.flush().unwrap();
    assert_eq!(leases(&reopen(store, dir.path())), [0; 0]);
}

#[test]
fn a_view_and_the_history_keep_the_terms_of_a_lease_that_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    for store in [open(dir.path()), StateMachine::in_memory(StoreOptions::default())] {
        apply(
            &store,
            &[BEGIN, put_with_ttl(0, 1), txn([attach(1, 1)]), put_with_ttl(2, 2), put_with_ttl(3, 3)],
        );
        let view = store.view().unwrap();
        apply(&store, &[delete(0), delete(1), put_with_ttl(2, 4)]);
        store.flush().unwrap();
        assert_eq!(leases(&store), [3, 4]);

        let page =
            |after| Vec::from_iter(view.leases(after, 2).unwrap().into_iter().map(|lease| lease.terms));
        assert_eq!(
            [None, Some(id(2)), Some(id(3))].map(page),
            [vec![terms(1), terms(2)], vec![terms(3)], vec![]]
        );
        let events = store.history().unwrap().events(2, |_| Interest::Event).unwrap().events;
        let created = events.into_iter().filter_map(|event| Some(*event.new_lease?));
        assert_eq!(Vec::from_iter(created), [1, 2, 3, 4].map(terms));
    }
}
