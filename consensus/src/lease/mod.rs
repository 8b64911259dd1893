//! The time of leases (ADR 21). Not to be confused with the leader's own lease in `read_index`.
//!
//! 1. `questions`: each node sends keepalives and questions for the remaining time to the leader, many per message.
//! 2. `keeper`: the leader answers them, and ends leases through the log.
//! 3. `clock`: counts only the time in which keepalives can succeed.
//! 4. `timers`: decides what is due by that clock.
//! 5. `expiries`: decides which of the expired leases end next.
//!
//! Invariant: a lease lives for its TTL after the grant or the last successful keepalive was sent.

mod clock;
mod expiries;
pub mod keeper;
pub mod questions;
mod timers;
