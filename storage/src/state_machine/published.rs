//! The part of a store's state that may be read while entries are applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use vaultdb_kv::follow::FollowState;
use vaultdb_kv::{HistorySpan, Settings};

use crate::engine::EngineHandle;
use crate::history::reader::{Reader, ReaderState};
use crate::state::changes::{EtcdAddresses, Metadata, Registration};
use crate::state::record::HistoryState;
use crate::state::term_history::TermHistory;
use crate::state::timeline::Timeline;
use crate::types::AppliedState;

pub(super) struct Published {
    pub(super) applied: AppliedState,
    pub(super) terms: TermHistory,
    pub(super) history: Option<HistoryState>,
    pub(super) timeline: Arc<Timeline>,
    pub(super) follow: Arc<FollowState>,
    pub(super) settings: Arc<Settings>,
    pub(super) etcd_addresses: EtcdAddresses,
    pub(super) registrations: BTreeMap<String, Registration>,
    pub(super) idempotency_records: usize,
    /// The engine that has this history. During the installation of a snapshot it is still the old one.
    pub(super) engine: EngineHandle,
    pub(super) readers: Arc<ReaderState>,
}

impl Published {
    pub(super) fn new(engine: EngineHandle, metadata: &Metadata) -> Self {
        Self {
            applied: metadata.applied.clone(),
            terms: metadata.terms.clone(),
            history: metadata.history,
            timeline: metadata.timeline.clone(),
            follow: metadata.follow.clone(),
            settings: metadata.settings.clone(),
            etcd_addresses: metadata.etcd_addresses.clone(),
            registrations: metadata.registrations.clone(),
            idempotency_records: metadata.idempotency.len(),
            engine,
            readers: Arc::new(ReaderState {
                intact_from: metadata.history.unwrap_or_default().compacted.into(),
                copied_at: metadata.follow.copied_at.into(),
                counts: Default::default(),
            }),
        }
    }

    pub(super) fn reader(&self, may_wait: bool) -> Reader {
        let span = HistorySpan {
            oldest: self.history.unwrap_or_default().compacted,
            current: self.applied.revision,
        };
        Reader { engine: self.engine.clone(), span, shared: self.readers.clone(), may_wait, progress: None }
    }
}
