//! Writes the state of a backup into an empty store. Its values stay in their records: they have no events, and so no unique positions.

use vaultdb_kv::backup::Record;
use vaultdb_kv::{version, Lease, LeaseTerms, Ttl, Versioned};

use super::store_state::StoreState;
use crate::error::StorageError;
use crate::state::changes::{Change, ChangedKeys, Changes};
use crate::state::leases::LeaseChanges;
use crate::state::record::HistoryState;
use crate::state::timeline::{Origin, Timeline};
use crate::types::AppliedState;

pub(super) fn add(
    state: &StoreState,
    target: &AppliedState,
    granted: &[Lease],
    records: &[Record],
) -> Result<(), StorageError> {
    let Some(log_id) = target.log_id else {
        return Err(StorageError::refused("a restored state needs a log id"));
    };
    let change = |stored: &Versioned| Change { record: Some(stored.clone().into()), replaced_bytes: None };
    let data = ChangedKeys(records.iter().map(|(key, stored)| (key.clone(), change(stored))).collect());
    let mut leases = LeaseChanges::default();
    leases.leases.extend(granted.iter().map(|lease| (lease.terms.id, Some(lease.clone()))));
    for (id, key) in records.iter().filter_map(|(key, stored)| Some((stored.lease?, key.clone()))) {
        leases.keys.insert((id, key), true);
        if state.leases.read().get(id).is_none() {
            // It ended while the backup was made.
            let lease = Lease::new(LeaseTerms { id, ttl: Ttl::MIN, owner: None }, 0, 0);
            leases.leases.entry(id).or_insert(Some(Lease { is_ending: true, ..lease }));
        }
    }
    write(state, target, Changes { data, leases, log_id, revision: target.revision, ..Changes::default() })
}

pub(super) fn finish(state: &StoreState, target: &AppliedState, time_ms: u64) -> Result<(), StorageError> {
    let (Some(log_id), Some(membership)) = (target.log_id, target.membership.clone()) else {
        return Err(StorageError::refused("a restored state needs a membership"));
    };
    let timeline = Timeline::default().beginning_at(Origin { revision: target.revision, time_ms });
    write(
        state,
        target,
        Changes {
            log_id,
            revision: target.revision,
            membership: Some(membership),
            version: Some(target.version),
            terms: vec![(log_id.term, log_id.index)],
            timeline: (target.version >= version::HISTORY).then(|| timeline.into()),
            ..Changes::default()
        },
    )
}

fn write(state: &StoreState, target: &AppliedState, mut changes: Changes<'_>) -> Result<(), StorageError> {
    state.check()?;
    let mut metadata = state.metadata();
    if metadata.applied.log_id.is_some_and(|applied| applied != changes.log_id) {
        return Err(StorageError::refused("the store is not empty"));
    }
    if target.version >= version::HISTORY {
        // A backup has no history.
        let keys = metadata.history.unwrap_or_default().keys + changes.data.0.len() as u64;
        let origin = changes.timeline.as_ref().and_then(|timeline| timeline.origin);
        let time_ms = origin.map_or(0, |origin| origin.time_ms);
        changes.history = Some(HistoryState { compacted: target.revision, time_ms, keys, written_bytes: 0 });
    }
    state.write(&state.engine(), &mut metadata, &changes, true).map(drop)
}
