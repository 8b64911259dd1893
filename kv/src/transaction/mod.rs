//! Transactions: comparisons that choose between two lists of operations, all in one atomic step.
//!
//! 1. `request`: what a client sends, and its limits.
//! 2. `plan`: what it does to a given state.
//! 3. `answer`: what the client gets back.

mod answer;
mod plan;
mod request;
#[cfg(test)]
mod tests;

pub use answer::{Found, Item, OpAnswer, ReadPoint, TxnAnswer};
pub use plan::{KeyState, Plan, PlannedWrite, TxnOutcome};
pub(crate) use request::decode_txn;
pub use request::{Attach, Compare, Detail, Get, Operand, Operation, Relation, SortBy, Txn};
