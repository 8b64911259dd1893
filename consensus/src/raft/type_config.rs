//! openraft's type parameters, and conversions between its types and ours.

use std::io;

use openraft::errors::ClientWriteError;
use openraft::impls::leader_id_std::LeaderId;
use openraft::type_config::alias;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig};
use vaultdb_kv::{Applied, NodeId};
use vaultdb_storage as storage;

use super::runtime::Runtime;
use crate::api::ProposeError;
use crate::log_entry::{self, LogPayload, MembershipRecord, PeerNode, SharedCommand};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = SharedCommand;
    type R = Applied;
    type NodeId = NodeId;
    type Node = PeerNode;
    type Term = u64;
    // The standard leader id: at most one leader per term, so that a log id is (term, index).
    type LeaderId = LeaderId<u64, NodeId>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<NodeId, PeerNode>;
    type Payload = openraft::impls::EntryPayload<SharedCommand, Membership>;
    type Entry = alias::DefaultEntryOf<Self>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::AnyError;
}

pub type Entry = alias::EntryOf<TypeConfig>;
pub type EntryPayload = alias::PayloadOf<TypeConfig>;
pub type RaftLogId = alias::LogIdOf<TypeConfig>;
pub type RaftVote = alias::VoteOf<TypeConfig>;
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub type Membership = openraft::Membership<NodeId, PeerNode>;
pub type RaftSnapshot = alias::SnapshotOf<TypeConfig, storage::Snapshot>;
pub type RaftSnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

pub fn raft_log_id(id: storage::LogId) -> RaftLogId {
    RaftLogId::new_term_index(id.term, id.index)
}

pub fn log_id(id: &RaftLogId) -> storage::LogId {
    storage::LogId { term: **id.committed_leader_id(), index: id.index() }
}

/// 0 when there is none.
pub fn index_of(id: &Option<RaftLogId>) -> u64 {
    id.as_ref().map_or(0, |id| id.index())
}

pub fn raft_vote(vote: storage::Vote) -> RaftVote {
    RaftVote { leader_id: LeaderId::new(vote.term, vote.node_id), committed: vote.committed }
}

pub fn vote(vote: &RaftVote) -> storage::Vote {
    storage::Vote { term: vote.leader_id.term, node_id: vote.leader_id.voted_for, committed: vote.committed }
}

impl From<EntryPayload> for LogPayload {
    fn from(payload: EntryPayload) -> Self {
        match payload {
            EntryPayload::Blank => LogPayload::Blank,
            EntryPayload::Normal(command) => LogPayload::Command(command),
            EntryPayload::Membership(membership) => LogPayload::Membership(record(&membership)),
        }
    }
}

impl TryFrom<LogPayload> for EntryPayload {
    type Error = io::Error;

    fn try_from(payload: LogPayload) -> io::Result<Self> {
        Ok(match payload {
            LogPayload::Blank => EntryPayload::Blank,
            LogPayload::Command(command) => EntryPayload::Normal(command),
            LogPayload::Membership(record) => EntryPayload::Membership(from_record(record)?),
        })
    }
}

fn record(membership: &Membership) -> MembershipRecord {
    MembershipRecord {
        voters: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
    }
}

fn from_record(record: MembershipRecord) -> io::Result<Membership> {
    Membership::new(record.voters, record.nodes)
        .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))
}

/// The membership as the state machine stores it.
pub fn encode_membership(membership: &Membership) -> Vec<u8> {
    log_entry::encode(&record(membership))
}

pub fn decode_membership(bytes: &[u8]) -> io::Result<Membership> {
    from_record(log_entry::decode(bytes)?)
}

pub fn propose_error(e: ClientWriteError<TypeConfig>) -> ProposeError {
    match e {
        // Refused before anything was appended (openraft's contract of a batch write).
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader,
        // Also of an entry that was truncated here: another node may still have it and commit it.
        other => ProposeError::Unknown { reason: other.to_string() },
    }
}
