//! Estimates what work costs, in bytes: the bytes that it moves, and a fixed number for each key that it touches.

use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::{Command, KeySet, Write};

use crate::replica::Replica;

/// Touching a key takes about as long as moving this many bytes.
pub(crate) const KEY_COST: u64 = 256;
/// The store knows only the sizes of large ranges, so each range is taken to have this many keys more.
const RANGE_KEYS_MIN: u64 = 16;

/// Estimates how many keys every node touches when it applies a command.
pub(crate) fn keys_of(command: &Command, replica: &dyn Replica) -> u64 {
    match command.bare() {
        Command::Set { pairs } => pairs.len() as u64,
        Command::ConditionalWrite(conditional) => match &conditional.write {
            Write::Set { pairs } | Write::SetLeased { pairs, .. } => pairs.len() as u64,
            Write::Txn(txn) => keys_of_txn(txn, replica),
            Write::Delete { .. } | Write::GrantLease(_) | Write::GrantImplicitLease(_) => 1,
        },
        _ => 1,
    }
}

fn keys_of_txn(txn: &Txn, replica: &dyn Replica) -> u64 {
    let estimate = |keys: &KeySet| match keys {
        KeySet::One(_) => 1,
        KeySet::Range(bounds) => {
            RANGE_KEYS_MIN
                + replica.store().history_without_waiting().map_or(0, |history| history.estimate_keys(bounds))
        }
    };
    let written = txn.operations().map(|operation| match operation {
        Operation::Delete { keys, .. } => estimate(keys),
        Operation::Set { .. } | Operation::Increment { .. } => 1,
        // Reads cost nothing here, because only the node that responds runs them.
        Operation::Get(_) | Operation::Txn(_) => 0,
    });
    written.chain(txn.comparisons().map(|compare| estimate(&compare.keys))).sum()
}
