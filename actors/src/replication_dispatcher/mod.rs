//! Batches concurrent writes and sends them to the leader.
//!
//! Invariant: a write that waits here was never sent to consensus, so if the dispatcher fails it is reported as "not
//! applied". A write that was sent ends as committed, refused or unknown, and an unknown write is never sent again.

mod actor;
pub(crate) mod counters;
mod queue;
mod sender;
pub(crate) mod write;
pub(crate) mod write_batcher;

pub(crate) use actor::{GetReplicationStatus, ReplicationDispatcher};
