//! The time of leases (ADR 21). Not to be confused with the leader's own lease in `read_index`.
//!
//! 1. `questions`: each node sends keepalives and questions for the remaining time to the leader, many per message.
//! 2. `keeper`: the leader answers them, and ends leases through the log.
//! 3. `clock`: counts only the time in which keepalives can succeed.
//! 4. `timers`: decides what is due by that clock.
//! 5. `expiries`: decides which of the expired leases end next.
//!
//! A grant is an ordinary write: `storage/src/state/leases.rs` stores the lease and the names of its keys. It also finds the implicit
//! leases that have lost their last key. When a lease ends, `storage/src/state_machine/lease_writes.rs` deletes its keys on every node.
//!
//! Invariant: a lease lives for its TTL after the grant or the last successful keepalive was sent.

mod clock;
mod expiries;
pub mod keeper;
pub mod questions;
mod timers;
