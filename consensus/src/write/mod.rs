//! Writes: proposed on the leader, or forwarded to it.

pub mod disk_space;
pub mod early_ack;
pub mod forward;
pub mod propose;
pub mod revision_time;
