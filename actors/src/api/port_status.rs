//! What the ports for clients report of themselves and of the cluster behind them, from memory.

use std::sync::Arc;

use vaultdb_consensus::Standing;
use vaultdb_tls::Expiry;

use crate::connection_limit::ConnectionUsage;
use crate::handle::WorkerHandle;

/// One for each port.
pub fn connection_usage(handle: &WorkerHandle) -> Vec<ConnectionUsage> {
    handle.state().connection_usage()
}

/// Whether less than a quarter of the memory for answers is free.
pub fn is_short_of_answer_memory(handle: &WorkerHandle) -> bool {
    handle.state().answer_bytes.available() < handle.state().options.shares.answer_bytes / 4
}

/// `None` unless the operator provides the certificate.
pub fn certificate_expiry(handle: &WorkerHandle) -> Option<Expiry> {
    handle.state().options.certificates.as_ref()?.own_expiry()
}

/// `None` until consensus has started. Cheap.
pub fn standing(handle: &WorkerHandle) -> Option<Arc<Standing>> {
    handle.state().replica().map(|replica| replica.standing())
}

/// Whether the node must serve no keys, because it belongs to another cluster than the one that it has founded.
pub fn has_withdrawn(handle: &WorkerHandle) -> bool {
    standing(handle).is_some_and(|standing| standing.has_withdrawn)
}
