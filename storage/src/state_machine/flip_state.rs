//! Flips bits of the state on purpose, to test that other replicas notice.

use vaultdb_kv::{EncodeItem, Key, ListQuery, PageRequest};

use super::store_state::StoreState;
use super::view::View;
use crate::error::StorageError;
use crate::state::changes::{Change, ChangedKeys, Changes};
use crate::state::idempotency::IdempotencyChanges;
use crate::state::record::{Content, Record};
use crate::state::state_hash::StateHash;

/// Flips a bit of the state hash, and one of the value of the first key in `view`.
pub(super) fn flip_state(state: &StoreState, view: View) -> Result<(), StorageError> {
    let key = first_key(view)?;
    let mut metadata = state.metadata();
    let Some(log_id) = metadata.applied.log_id else {
        return Err(StorageError::refused("no entry has been applied yet"));
    };
    let (stored, mut data) = (state.published.read().reader(true), ChangedKeys::default());
    if let Some(key) = key {
        if let Some(Record { header, value }) = stored.engine()?.record(key.as_bytes(), true)? {
            let mut value = stored.value(header, value.borrowed())?.to_vec();
            value.iter_mut().take(1).for_each(|byte| *byte ^= 1);
            let replaced_bytes = header.exists().then_some(value.len());
            let record = Some(Record { header, value: Content::Inline(value.into()) });
            data.add(key, Change { record, replaced_bytes });
        }
    }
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

fn first_key(view: View) -> Result<Option<Key>, StorageError> {
    let query = ListQuery { keys_only: true, ..ListQuery::default() };
    let encode: EncodeItem = |item, out| out.extend_from_slice(item.key);
    let request = PageRequest { query, after: None, items_max: 1, bytes_max: 1, encode };
    Ok(Key::new(view.page(&request)?.body).ok())
}
