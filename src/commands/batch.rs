//! Turns planned changes into a transaction of the HTTP API.

use vaultdb_client::{Compare, Keys, Operation, Txn};
use vaultdb_kv::bulk::{Action, Change};

pub fn txn_of(changes: &[Change]) -> Txn {
    let mut txn = Txn::default();
    for Change { key, guard, action } in changes {
        let key = key.as_bytes();
        txn.when.extend(guard.map(|revision| Compare::revision(Keys::one(key), revision)));
        match action {
            Action::Set(value) => txn.then.push(Operation::set(key, value)),
            Action::Delete => txn.then.push(Operation::delete(Keys::one(key))),
            Action::Keep => {}
        }
    }
    txn
}
