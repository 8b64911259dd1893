//! The metadata of the replicated state, and the changes that a batch of entries makes in one atomic write.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{Key, MemberAddr, NodeId, Revision, Tokens};

use super::idempotency::{IdempotencyChanges, IdempotencyRecords};
use super::leases::LeaseChanges;
use super::record::{Event, HistoryState, Record};
use super::state_hash::{Checkpoint, StateHash};
use super::term_history::TermHistory;
use super::timeline::Timeline;
use crate::types::{AppliedState, LogId};

/// Where nodes serve etcd clients, by their names.
pub(crate) type EtcdAddresses = Arc<BTreeMap<String, String>>;

/// The latest registration of a node name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) id: NodeId,
    pub(crate) instance: Option<String>,
    pub(crate) addr: MemberAddr,
}

/// Everything in the state machine besides keys and leases.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) applied: AppliedState,
    /// The highest node id assigned so far; 0 before the first.
    pub(crate) last_node_id: NodeId,
    pub(crate) registrations: BTreeMap<String, Registration>,
    pub(crate) idempotency: IdempotencyRecords,
    pub(crate) terms: TermHistory,
    pub(crate) hash: StateHash,
    /// Encoded separately, like the following fields, since the previous release does not know them.
    #[serde(skip)]
    pub(crate) tokens: Arc<Tokens>,
    /// `None` before the cluster version [`HISTORY`](vaultdb_kv::version::HISTORY).
    #[serde(skip)]
    pub(crate) history: Option<HistoryState>,
    #[serde(skip)]
    pub(crate) etcd_addresses: EtcdAddresses,
    #[serde(skip)]
    pub(crate) timeline: Arc<Timeline>,
}

/// The outcome of a batch of entries, written atomically.
#[derive(Debug, Default)]
pub(crate) struct Changes<'a> {
    /// The final record of each changed key; `None` if it was deleted in a cluster without a history.
    pub(crate) data: HashMap<Key, Option<Record>>,
    /// In order.
    pub(crate) events: Arc<[Event]>,
    pub(crate) leases: LeaseChanges,
    pub(crate) history: Option<HistoryState>,
    pub(crate) log_id: LogId,
    pub(crate) revision: Revision,
    pub(crate) membership: Option<(LogId, Bytes)>,
    /// The new cluster version.
    pub(crate) version: Option<u32>,
    pub(crate) registered: BTreeMap<&'a str, Registration>,
    pub(crate) last_node_id: NodeId,
    pub(crate) idempotency: IdempotencyChanges,
    /// New terms, each with the index of its first entry.
    pub(crate) terms: Vec<(u64, u64)>,
    /// After the last entry.
    pub(crate) hash: StateHash,
    pub(crate) checkpoints: Vec<Checkpoint>,
    /// All tokens, if any was created or revoked.
    pub(crate) tokens: Option<Arc<Tokens>>,
    /// All addresses, if any has changed.
    pub(crate) etcd_addresses: Option<EtcdAddresses>,
    /// If it has changed.
    pub(crate) timeline: Option<Arc<Timeline>>,
}

impl Changes<'_> {
    /// Whether only keys, their history, leases and the applied log id change.
    pub(crate) fn is_data_only(&self, before: &Metadata) -> bool {
        self.membership.is_none()
            && self.version.is_none()
            && self.registered.is_empty()
            && self.terms.is_empty()
            && self.idempotency.is_empty(&before.idempotency)
            && self.tokens.is_none()
            && self.etcd_addresses.is_none()
            && self.timeline.is_none()
    }
}

impl Metadata {
    pub(crate) fn apply(&mut self, changes: &Changes<'_>) {
        self.applied.log_id = Some(changes.log_id);
        self.applied.revision = changes.revision;
        if let Some(membership) = &changes.membership {
            self.applied.membership = Some(membership.clone());
        }
        self.applied.version = changes.version.unwrap_or(self.applied.version);
        self.hash = changes.hash;
        self.history = changes.history;
        if let Some(addresses) = &changes.etcd_addresses {
            self.etcd_addresses = addresses.clone();
        }
        if let Some(timeline) = &changes.timeline {
            self.timeline = timeline.clone();
        }
        self.last_node_id = changes.last_node_id;
        for (name, registration) in &changes.registered {
            self.registrations.insert((*name).to_owned(), registration.clone());
        }
        if let Some(tokens) = &changes.tokens {
            self.tokens = tokens.clone();
        }
        if !changes.idempotency.is_empty(&self.idempotency) {
            self.idempotency.apply(&changes.idempotency);
        }
        let surplus: Vec<u64> = self.terms.surplus(changes.terms.len()).collect();
        surplus.into_iter().for_each(|term| self.terms.remove(term));
        changes.terms.iter().for_each(|(term, first)| self.terms.insert(*term, *first));
    }
}
