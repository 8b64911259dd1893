//! Who leads: elections, and the hand-over of leadership.

pub mod contact;
pub mod disk_watchdog;
pub mod election_timer;
pub mod fitness;
pub mod handicap;
mod preference;
pub mod priority;
pub mod timeout_check;
pub mod transfer;
pub mod watch;
