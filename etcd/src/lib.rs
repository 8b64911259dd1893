//! The etcd v3 API of a node: gRPC and its JSON gateway, on one port. `source` is the client that follows or imports from such an API.
//!
//! Translates requests into calls of the actors, and has no logic of keys of its own. Invariant: a client can do nothing here
//! that it may not do on the HTTP port.
//!
//! Where to start reading:
//!
//! - `router.rs` admits a request and calls its function in `services/` (ADR 20).
//! - `any_authority.rs` repairs the host names that h2 would refuse.
//! - `intake.rs` and `backlog.rs` bound the queues of the port.
//! - `services/probes/` serves the paths that are no methods: version, health and metrics (ADR 32).

mod answer;
mod any_authority;
mod backlog;
mod call;
mod connection;
mod error;
mod intake;
mod json_mapping;
mod method;
mod options;
mod outbox;
mod permission;
mod pieces;
mod port;
pub mod proto;
mod request_body;
mod requests;
mod router;
mod server;
mod services;
mod source;
mod spare_connection;
mod stream_turns;

mod stream;
mod upstream;
mod wire;
mod worker;

pub use options::{EtcdOptions, FlagLimits};
pub use port::Port;
pub use server::EtcdServer;
pub use services::maintenance::SERVER_VERSION;
pub use source::{EtcdConnector, EtcdRange, RunningEtcd};
