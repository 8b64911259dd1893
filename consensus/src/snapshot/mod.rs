//! Transfer of snapshots between nodes.
//!
//! Invariants: only a few chunks of a snapshot are in memory at a time, however large it is; and a snapshot is installed
//! only if every file is what the sender announced.

pub mod fetch;
pub mod rate_limit;
pub mod receive;
pub mod room;
pub mod send;
pub mod transfers;
