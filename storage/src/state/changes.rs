//! The metadata of the replicated state, and the changes that a batch of entries makes in one atomic write.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::hash_map::{Entry, HashMap};
use serde::{Deserialize, Serialize};
use vaultdb_kv::follow::FollowState;
use vaultdb_kv::{
    Attribution, Key, KeyBounds, KeySet, MemberAddr, NodeId, Revision, Settings, Tokens, Value,
};

use super::idempotency::{IdempotencyChanges, IdempotencyRecords};
use super::leases::LeaseChanges;
use super::record::{Content, Event, HistoryState, Position, Record};
use super::size::Size;
use super::staging::StagingChanges;
use super::state_hash::{Checkpoint, StateHash};
use super::term_history::TermHistory;
use super::timeline::Timeline;
use crate::durable_fs::OwnedDir;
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
    #[serde(skip)]
    pub(crate) follow: Arc<FollowState>,
    #[serde(skip)]
    pub(crate) settings: Arc<Settings>,
    /// What the keys under each quota take, as far as that was measured. It is not stored.
    #[serde(skip)]
    pub(crate) quota_sizes: Vec<Option<Size>>,
}

/// What became of one key.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    /// `None` if the key was deleted by a copy, or in a cluster without a history.
    pub(crate) record: Option<Record>,
    /// This is stored with the record, so that it outlives the record's event.
    pub(crate) attribution: Attribution,
    /// The size of its value before; `None` if it did not exist. Only known in a cluster with a history.
    pub(crate) replaced_bytes: Option<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct ChangedKeys(pub(crate) HashMap<Key, Change>);

impl ChangedKeys {
    /// Adds a change that follows those that are here.
    pub(crate) fn add(&mut self, key: Key, change: Change) {
        match self.0.entry(key) {
            Entry::Occupied(mut earlier) => {
                let replaced_bytes = earlier.get().replaced_bytes;
                *earlier.get_mut() = Change { replaced_bytes, ..change };
            }
            Entry::Vacant(place) => drop(place.insert(change)),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&Record>> {
        self.0.get(key).map(|change| change.record.as_ref())
    }
}

/// Values that are stored apart, in the order of their positions.
#[derive(Debug, Default)]
pub(crate) struct Values(pub(crate) Vec<(Position, Value)>);

impl Values {
    pub(crate) fn get(&self, position: Position) -> Option<&Value> {
        let index = self.0.binary_search_by_key(&position, |(position, _)| *position).ok()?;
        Some(&self.0[index].1)
    }

    /// `None` removes the value.
    pub(crate) fn set(&mut self, position: Position, value: Option<Value>) {
        let start = self.0.partition_point(|(known, _)| *known < position);
        let end = start + usize::from(self.0.get(start).is_some_and(|(known, _)| *known == position));
        self.0.splice(start..end, value.map(|value| (position, value)));
    }

    /// The value of a record of the same batch.
    pub(crate) fn of<'v>(&'v self, record: &'v Record) -> &'v Value {
        match &record.value {
            Content::Inline(value) => value,
            Content::Blob { .. } => self.get(record.header.position).expect("it is written with its record"),
        }
    }
}

/// The records, events and values of a large transaction, in table files that RocksDB can take over.
#[derive(Debug)]
pub(crate) struct BulkFiles {
    pub(crate) dir: OwnedDir,
    pub(crate) paths: Vec<PathBuf>,
    /// Single keys that were written, and ranges that were deleted.
    pub(crate) changed: Vec<KeySet>,
    /// A range in which any other key may have changed.
    pub(crate) touched: Option<KeyBounds>,
    /// Of the values that were stored apart and are removed.
    pub(crate) removed_bytes: u64,
}

/// The outcome of a batch of entries, written atomically.
#[derive(Debug, Default)]
pub(crate) struct Changes<'a> {
    pub(crate) data: ChangedKeys,
    /// In order.
    pub(crate) events: Arc<[Event]>,
    pub(crate) values: Values,
    /// In place of the three fields above, or only of the events.
    pub(crate) bulk: Option<BulkFiles>,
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
    /// All tokens and users, if a command concerned them.
    pub(crate) tokens: Option<Arc<Tokens>>,
    /// All addresses, if any has changed.
    pub(crate) etcd_addresses: Option<EtcdAddresses>,
    /// If it has changed.
    pub(crate) timeline: Option<Arc<Timeline>>,
    /// If it has changed, as it does with the staging area.
    pub(crate) follow: Option<Arc<FollowState>>,
    /// If a command concerned them.
    pub(crate) settings: Option<Arc<Settings>>,
    pub(crate) staging: StagingChanges,
    /// Replaces [`Metadata::quota_sizes`].
    pub(crate) quota_sizes: Vec<Option<Size>>,
}

impl Changes<'_> {
    /// Whether only keys, their history, leases, idempotency records and the applied log id change, and all of that is in memory.
    pub(crate) fn is_data_only(&self) -> bool {
        self.bulk.is_none()
            && self.membership.is_none()
            && self.version.is_none()
            && self.registered.is_empty()
            && self.terms.is_empty()
            && self.tokens.is_none()
            && self.etcd_addresses.is_none()
            && self.timeline.is_none()
            && self.follow.is_none()
            && self.settings.is_none()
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
        self.quota_sizes.clone_from(&changes.quota_sizes);
        replace_if_changed(&mut self.etcd_addresses, &changes.etcd_addresses);
        replace_if_changed(&mut self.timeline, &changes.timeline);
        replace_if_changed(&mut self.follow, &changes.follow);
        replace_if_changed(&mut self.settings, &changes.settings);
        self.last_node_id = changes.last_node_id;
        for (name, registration) in &changes.registered {
            self.registrations.insert((*name).to_owned(), registration.clone());
        }
        replace_if_changed(&mut self.tokens, &changes.tokens);
        if !changes.idempotency.is_empty(&self.idempotency) {
            self.idempotency.apply(&changes.idempotency);
        }
        let surplus: Vec<u64> = self.terms.surplus(changes.terms.len()).collect();
        surplus.into_iter().for_each(|term| self.terms.remove(term));
        changes.terms.iter().for_each(|(term, first)| self.terms.insert(*term, *first));
    }
}

fn replace_if_changed<T>(current: &mut Arc<T>, changed: &Option<Arc<T>>) {
    if let Some(changed) = changed {
        *current = changed.clone();
    }
}
