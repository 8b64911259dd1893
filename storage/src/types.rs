//! Types that the log, the state machine and snapshots share.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use vaultdb_kv::{Command, NodeId, Revision, Versioned};

/// Position of an entry in the log. Ordered by term, then index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LogId {
    #[serde(deserialize_with = "decode_position")]
    pub term: u64,
    #[serde(deserialize_with = "decode_position")]
    pub index: u64,
}

/// No log is that long: a million entries per second take 290,000 years. So the next index always exists.
const POSITION_MAX: u64 = 1 << 63;

fn decode_position<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        position @ ..=POSITION_MAX => Ok(position),
        position => Err(D::Error::custom(format_args!("{position} is not a valid log position"))),
    }
}

/// Raft's persistent vote (Ongaro and Ousterhout 2014, figure 2): the candidate that this node voted for in a
/// term, and whether that candidate is known to have won.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    pub node_id: NodeId,
    pub committed: bool,
}

/// What an entry does to the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Only advances the applied log id.
    Blank,
    /// Shared with the log and the streams to peers.
    Command(Arc<Command>),
    /// Encoded by the consensus layer; opaque here.
    Membership(Bytes),
}

/// How far the state machine has applied the log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AppliedState {
    pub log_id: Option<LogId>,
    /// The last applied membership and the id of its entry.
    pub membership: Option<(LogId, Bytes)>,
    pub revision: Revision,
    /// The cluster version: see [`vaultdb_kv::version`].
    pub version: u32,
}

/// The result of a read that must not wait for the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    Ready(Option<Versioned>),
    /// Only [`StateMachine::get`](crate::StateMachine::get), on a thread that may block, can answer.
    NeedsDisk,
}

/// Called by a scrub with the number of bytes read since the last call. May block to limit the rate. If it returns
/// `false`, so does the scrub.
pub type Throttle<'a> = &'a mut dyn FnMut(u64) -> bool;

/// A scrub reads about this many bytes between two calls of its [`Throttle`].
pub(crate) const SCRUB_CHUNK_BYTES: usize = 1 << 20;
