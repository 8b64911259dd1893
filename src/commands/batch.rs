//! Turns planned changes into a transaction of the HTTP API.

use vaultdb_client::{Compare, KeyDiff, Keys, Operation, Txn, Versioned};
use vaultdb_kv::bulk::{Action, Change};
use vaultdb_kv::Key;

use crate::failure::Failure;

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

/// Returns the change that leads to the second state of a key, and applies only while the key is in the first one.
pub fn change_of(KeyDiff { key, before, after }: KeyDiff) -> Result<Change, Failure> {
    Ok(Change {
        key: Key::new(key).map_err(Failure::other)?,
        guard: Some(before.map_or(0, |seen| seen.revision)),
        action: Action::restore(after.map(|wanted| wanted.value)),
    })
}

/// Returns the size of a value, or `None` if the key does not exist.
pub fn size(state: &Option<Versioned>) -> Option<usize> {
    state.as_ref().map(|state| state.value.len())
}
