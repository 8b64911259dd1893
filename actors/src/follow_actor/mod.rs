//! The actor that talks to the source of a following cluster (ADR 33).
//!
//! - On every node, `revision_poll.rs` asks for the source's revision, for the lag and for linearizable reads.
//! - On the leader, `replication.rs` takes a `copy.rs` of the keys, applies the `stream.rs` of later revisions, and decides what
//!   follows a failure. `leases.rs` adds what watches do not show.
//! - On the node that an operator asks, `verification.rs` examines the source before a start or a promotion.
//!
//! Invariant: all progress is in the replicated state and each command names the state that it expects, so any of this may be
//! dropped at any time.

mod actor;
mod backlog;
mod comparison;
mod connection;
mod copy;
mod failure;
mod leases;
mod overlap;
mod receiver;
mod replication;
mod revision_poll;
mod session;
mod standby;
mod stream;
mod verification;

pub(crate) use actor::{FollowActor, InspectSource, VerifyCopy};
pub use standby::cluster_number;
pub(crate) use verification::Verified;
