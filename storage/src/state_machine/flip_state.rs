//! Flips bits of the state on purpose, to test that other replicas notice.

use vaultdb_kv::{KeyBounds, KeySet};

use super::store_state::StoreState;
use crate::engine::key_layout::copy_key;
use crate::error::StorageError;
use crate::state::changes::{Change, ChangedKeys, Changes};
use crate::state::idempotency::IdempotencyChanges;
use crate::state::record::{Content, Record};
use crate::state::state_hash::StateHash;

/// Flips a bit of the state hash, and one of the value of the first key.
pub(super) fn flip_state(state: &StoreState) -> Result<(), StorageError> {
    state.check()?;
    let mut metadata = state.metadata();
    let Some(log_id) = metadata.applied.log_id else {
        return Err(StorageError::refused("no entry has been applied yet"));
    };
    let (stored, mut data) = (state.published.read().reader(true), ChangedKeys::default());
    stored.scan_current(&KeySet::Range(KeyBounds::default()), &mut |key, header, value| {
        let mut value = stored.value(header, value)?.to_vec();
        value.iter_mut().take(1).for_each(|byte| *byte ^= 1);
        let replaced_bytes = Some(value.len());
        let record = Some(Record { header, value: Content::Inline(value.into()) });
        data.add(copy_key(key)?, Change { record, attribution: Default::default(), replaced_bytes });
        Ok(false)
    })?;
    let changes = Changes {
        data,
        history: metadata.history,
        log_id,
        revision: metadata.applied.revision,
        last_node_id: metadata.last_node_id,
        idempotency: IdempotencyChanges::new(&metadata.idempotency),
        hash: StateHash(metadata.hash.0 ^ 1),
        ..Changes::default()
    };
    state.write(&state.engine(), &mut metadata, &changes, true).map(drop)
}
