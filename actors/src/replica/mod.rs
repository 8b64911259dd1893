//! The boundary between the actors and the replicated data: a trait, and its implementation with consensus and storage.

mod consensus_replica;
mod interface;

pub(crate) use consensus_replica::ConsensusReplica;
pub use interface::{Ack, AdminFuture, Batch, DiskWait, Outcomes, Replica, View};
