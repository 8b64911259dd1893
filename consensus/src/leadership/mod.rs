//! Who leads: elections, and transfers of leadership.
//!
//! `election_timer` starts elections, and `timeout_check` warns if their timeouts are too short. `watch` publishes who leads, and
//! `contact` counts the time without a leader.
//!
//! Raft replaces only a leader that falls silent. One that sends heartbeats but serves badly must step down by itself (ADR 54):
//!
//! 1. `monitor` gathers the facts, four times a second.
//! 2. `decision` turns them into "stay", "probe" or "transfer", and ranks the successors.
//! 3. `probes` tests a suspicion, and whether a voter could lead. `preference` says how long a voter of higher rank must pass.
//! 4. `transfer` carries out every transfer, also for an operator, a shutdown, a removal, or a replica that has diverged.

pub mod contact;
mod decision;
pub mod election_timer;
pub mod monitor;
mod preference;
pub mod probes;
pub mod timeout_check;
pub mod transfer;
pub mod watch;
