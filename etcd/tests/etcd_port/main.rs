//! The etcd port over real sockets, with tonic as the client, real actors and a fake consensus.
//!
//! Tests what a comparison with etcd cannot: access, limits, failures and the order of watch messages.

#![allow(clippy::unwrap_used)]

mod access;
mod authority;
mod browser_guard;
mod certificates;
mod client;
mod failures;
mod framing;
mod large_answers;
mod leases;
mod limits;
mod own_writes;
mod probes;
mod server;
mod sizes;
mod snapshots;
mod source;
mod user_leases;
mod users;
mod watch;
