//! Who leads: elections, and transfers of leadership.
//!
//! `election_timer` starts elections, and `timeout_check` warns if their timeouts are too short. `watch` publishes who leads, and
//! `contact` counts the time without a leader.
//!
//! Raft replaces only a leader that falls silent. One that sends heartbeats but serves badly must step down by itself (ADR 54):
//!
//! 1. `fitness` says whether a node is fit to lead. Each node judges itself.
//! 2. `monitor` gathers the facts, four times a second. `decision` turns them into "stay", "probe" or "transfer".
//! 3. `probes` tests a suspicion, and asks the voters. `probation` chooses one that has stayed fit. `backoff` slows repeated moves.
//! 4. `transfer` carries out every transfer, also for an operator, a shutdown, a removal, or a replica that has diverged.

mod backoff;
pub mod contact;
mod decision;
pub mod election_timer;
mod fitness;
pub mod monitor;
mod probation;
pub mod probes;
pub mod timeout_check;
pub mod transfer;
pub mod watch;
