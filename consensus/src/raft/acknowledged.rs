//! Notices on the leader that a follower has lost entries which it had acknowledged.
//!
//! Invariant: openraft never gets such a conflict, which it takes for impossible. Its heartbeats therefore keep naming the lost
//! entry, and the follower learns from them that it must be rebuilt.

use std::collections::HashMap;

use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;
use vaultdb_kv::NodeId;

use super::rpc::{rpc_error, Rpc};
use super::type_config::{RaftLogId, TypeConfig};
use crate::transport::connection::CallError;
use crate::transport::peer_table::PeerTable;

/// The term of this leader, and the last index that each follower has acknowledged in it.
#[derive(Default)]
pub struct Acknowledged(Mutex<(u64, HashMap<NodeId, u64>)>);

impl Acknowledged {
    pub fn record(&self, term: u64, follower: NodeId, index: u64) {
        let (known_term, indexes) = &mut *self.0.lock();
        if term > *known_term {
            (*known_term, *indexes) = (term, HashMap::new());
        }
        if term == *known_term {
            indexes.entry(follower).and_modify(|known| *known = index.max(*known)).or_insert(index);
        }
    }

    pub fn includes(&self, term: u64, follower: NodeId, entry: Option<RaftLogId>) -> bool {
        let (known_term, indexes) = &*self.0.lock();
        term == *known_term
            && entry.zip(indexes.get(&follower)).is_some_and(|(entry, index)| entry.index() <= *index)
    }
}

/// For the result of a request whose previous entry the follower had acknowledged when the request left.
pub fn refuse_conflict(
    peers: &PeerTable,
    follower: NodeId,
    result: AppendResult<TypeConfig>,
) -> Rpc<AppendResult<TypeConfig>> {
    if !matches!(result, Err(AppendError::Conflict { .. })) {
        return Ok(result);
    }
    let reason = format!(
        "{} has lost log entries that it had acknowledged, and must be rebuilt",
        peers.name(follower)
    );
    log::warn!("{reason}");
    Err(rpc_error(CallError::NotSent(reason)))
}
