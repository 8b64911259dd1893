//! The actor that talks to the source of a following cluster (ADR 33).
//!
//! - On every node, `actor.rs` asks for the source's revision, for the lag and for linearizable reads, and `audit.rs`
//!   compares all keys with the source.
//! - On the leader, `replication.rs` takes a `copy.rs` of the keys, applies the `stream.rs` of later revisions, and decides what
//!   follows a failure. `leases.rs` adds what watches do not show, and `lineage.rs` keeps a new copy from destroying data.
//!   `credentials.rs` takes the tokens, users and roles.
//! - On the node that an operator asks, `verification.rs` examines the source before a start or a promotion.
//!   `arrivals.rs` tells it when a client last wrote there, and `stray_writes.rs` reports those that write afterwards.
//!
//! `etcd/src/source/` is the connection to the source. `kv/src/follow/` defines the commands that go into the log, and on every node
//! `storage/src/state_machine/follow_writes.rs` applies them. `actors/src/source/barrier.rs` makes a linearizable read wait until the node
//! has reached the source's revision.
//!
//! Invariant: all progress is in the replicated state and each command names the state that it expects, so any of this may be
//! dropped at any time.

mod actor;
mod arrivals;
mod audit;
mod backlog;
mod comparison;
mod connection;
mod copy;
mod credentials;
mod failure;
mod leases;
mod lineage;
mod overlap;
mod receiver;
mod replication;
mod session;
mod standby;
mod stray_writes;
mod stream;
mod verification;

pub(crate) use actor::{CheckCredentials, FollowActor, InspectSource, Promoted, TakeCredentials, VerifyCopy};
pub use standby::cluster_number;
pub(crate) use verification::{Scope, Verified};
