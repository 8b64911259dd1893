//! One module for each service in `proto/`, and the two routes for probes.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod following;
pub(crate) mod keepalives;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod probes;
pub(crate) mod roles;
pub(crate) mod snapshot;
pub(crate) mod users;
pub(crate) mod watch;
