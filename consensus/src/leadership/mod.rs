//! Who leads: elections, and the hand-over of leadership.
//!
//! `election_timer` starts elections, and `timeout_check` warns if their timeouts are too short. `watch` publishes who leads, and
//! `contact` counts the time without a leader.
//!
//! `transfer` ranks the successors and carries out every hand-over. These places decide that there is one:
//!
//! | the leader hands over because | decided in |
//! |---|---|
//! | its disk hangs | `disk_watchdog` |
//! | its large messages are lost, or its followers cannot call it | `network_watchdog` |
//! | it cannot take new values or apply entries, and a voter can | `handicap` |
//! | a voter has a higher rank | `priority`; `preference` says when, and the voter may decline in `fitness` |
//! | an operator or the supervisor asks for it | `transfer_leader` in `handle.rs` |
//! | it shuts down | `shutdown` in `handle.rs` |
//! | it is to be removed | `membership/change.rs` |
//! | its state differs from that of the majority | `repair/replica_check.rs` |
//!
//! A hand-over by rank yields to all others.

pub mod contact;
pub mod disk_watchdog;
pub mod election_timer;
pub mod fitness;
pub mod handicap;
pub mod majority_space;
pub mod network_watchdog;
mod preference;
pub mod priority;
mod probes;
pub mod timeout_check;
pub mod transfer;
pub mod watch;
