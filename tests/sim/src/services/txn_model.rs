//! What a transaction must do and answer, as docs/develop/transactions.md describes it. Shares no logic with the nodes.
//!
//! Covers what `transactions` sends: no leases, and reads without sorting or filters.

use std::cmp::Ordering;

use vaultdb_kv::transaction::{Compare, Found, Item, OpAnswer, Operand, Operation, Relation, Txn, TxnAnswer};
use vaultdb_kv::{Key, KeySet, Revision, Versioned};

use super::ledger::State;

/// In order. `None` deletes the key.
pub type Writes = Vec<(Key, Option<Versioned>)>;

/// `before` is the state at `revision`.
pub fn run(txn: &Txn, before: &State, revision: Revision) -> (TxnAnswer, Writes) {
    let mut model = Model { before, state: before.clone(), revision, writes: Vec::new() };
    (model.txn(txn), model.writes)
}

/// The answer to a read.
pub fn find(state: &State, keys: &KeySet, limit: Option<u64>) -> Found {
    let mut items = select(state, keys);
    let count = items.len() as u64;
    items.truncate(limit.unwrap_or(count) as usize);
    Found { more: count > items.len() as u64, items, count }
}

fn select(state: &State, keys: &KeySet) -> Vec<Item> {
    let wanted = state.iter().filter(|(key, _)| keys.contains(key.as_bytes()));
    wanted.map(|(key, found)| (key.clone(), found.clone())).collect()
}

struct Model<'b> {
    before: &'b State,
    state: State,
    revision: Revision,
    writes: Writes,
}

impl Model<'_> {
    fn txn(&mut self, txn: &Txn) -> TxnAnswer {
        let succeeded = txn.compare.iter().all(|compare| match &select(self.before, &compare.keys)[..] {
            [] => holds(compare, None),
            items => items.iter().all(|(_, found)| holds(compare, Some(found))),
        });
        let mut results = Vec::new();
        for operation in if succeeded { &txn.success } else { &txn.failure } {
            let answer = self.operation(operation);
            results.push((self.revision + u64::from(!self.writes.is_empty()), answer));
        }
        TxnAnswer { succeeded, results }
    }

    fn operation(&mut self, operation: &Operation) -> OpAnswer {
        match operation {
            Operation::Set { key, value, with_before, .. } => {
                let mut new = Versioned::new(value.clone().unwrap_or_default(), self.revision + 1);
                if let Some(old) = self.state.get(key) {
                    (new.created, new.version) = (old.created, old.version + 1);
                }
                self.writes.push((key.clone(), Some(new.clone())));
                let old = self.state.insert(key.clone(), new).filter(|_| *with_before);
                OpAnswer::Set { before: old.map(|old| (key.clone(), old)) }
            }
            Operation::Delete { keys, with_before } => {
                let old = select(&self.state, keys);
                self.state.retain(|key, _| !keys.contains(key.as_bytes()));
                self.writes.extend(old.iter().map(|(key, _)| (key.clone(), None)));
                OpAnswer::Deleted {
                    count: old.len() as u64,
                    before: if *with_before { old } else { Vec::new() },
                }
            }
            Operation::Get(get) => OpAnswer::Found(find(&self.state, &get.keys, get.limit)),
            Operation::Increment { key, by } => {
                let count = |old: &Versioned| {
                    String::from_utf8_lossy(&old.value).parse().expect("only increments write it")
                };
                let value = self.state.get(key).map_or(0, count) + by;
                self.operation(&Operation::set(key.clone(), value.to_string().into()));
                OpAnswer::Incremented { value }
            }
            Operation::Txn(nested) => OpAnswer::Txn(self.txn(nested)),
        }
    }
}

fn holds(compare: &Compare, found: Option<&Versioned>) -> bool {
    let number = |field: fn(&Versioned) -> u64| found.map_or(0, field).cast_signed();
    let ordering = match &compare.operand {
        Operand::Revision(operand) => Some(number(|found| found.revision).cmp(operand)),
        Operand::Created(operand) => Some(number(|found| found.created).cmp(operand)),
        Operand::Version(operand) => Some(number(|found| found.version).cmp(operand)),
        Operand::Lease(operand) => Some(0.cmp(operand)),
        Operand::Value(operand) => found.map(|found| found.value.cmp(operand)),
    };
    ordering.is_some_and(|ordering| match compare.relation {
        Relation::Equal => ordering == Ordering::Equal,
        Relation::NotEqual => ordering != Ordering::Equal,
        Relation::Less => ordering == Ordering::Less,
        Relation::Greater => ordering == Ordering::Greater,
    })
}
