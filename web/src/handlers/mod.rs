//! One file per group of routes.

mod admin_request;
pub(crate) mod backup;
mod body;
pub(crate) mod early_ack;
pub(crate) mod events;
pub(crate) mod faults;
pub(crate) mod follow;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod key_history;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod list;
pub(crate) mod locks;
pub(crate) mod long_poll;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod openapi;
pub(crate) mod settings;
pub(crate) mod tokens;
pub(crate) mod txn;
pub(crate) mod undo;
pub(crate) mod usage;
pub(crate) mod users;
pub(crate) mod watch;
