//! The HTTP API, tested over real sockets, with real actors and a fake consensus.
//!
//! Requests are written byte by byte, because a client library would normalize paths and headers.

#![allow(clippy::unwrap_used)]

mod access;
mod audit_log;
mod backup;
mod browser_guard;
mod certificates;
mod change_log;
mod copy;
mod counters;
mod dashboard;
mod early_ack;
mod errors;
mod events;
mod faults;
mod follow;
mod framing;
mod history;
mod key_history;
mod keys;
mod leases;
mod limits;
mod list;
mod locks;
mod members;
mod mistakes;
mod openapi;
mod operations;
mod other_clients;
mod peer;
mod pipelining;
mod plus_sign;
mod preconditions;
mod quotas;
mod search;
mod server;
mod sites;
mod tls;
mod tokens;
mod txn;
mod typed_input;
mod undo;
mod unreadable;
mod usage;
mod user_routes;
mod users;
mod values;
mod watch;

mod client {
    pub use vaultdb_kit::http::access::Access as Credentials;
    pub use vaultdb_kit::http::{Chunks, Conn, Response as Answer};
}
