//! The replicated state besides the keys, and how entries change it.

pub(crate) mod changes;
pub(crate) mod checkpoints;
pub(crate) mod client_compactions;
pub(crate) mod discarded_keys;
pub(crate) mod idempotency;
pub(crate) mod leases;
pub(crate) mod record;
pub(crate) mod size;
pub(crate) mod staging;
pub(crate) mod state_hash;
pub(crate) mod term_history;
pub(crate) mod timeline;
