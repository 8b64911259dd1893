//! Reads and writes the metadata records, see [`key_layout`].

use std::collections::BTreeMap;
use std::sync::Arc;

use rocksdb::{Direction, IteratorMode, WriteBatch, DB};
use serde::de::DeserializeOwned;
use serde::Serialize;
use vaultdb_kv::follow::FollowState;
use vaultdb_kv::users::Users;
use vaultdb_kv::{version, Revision, Token, Tokens};

use crate::engine::key_layout;
use crate::error::StorageError;
use crate::state::changes::{Changes, Metadata};
use crate::state::record::HistoryState;
use crate::state::state_hash::StateHash;
use crate::types::{AppliedState, LogId};

/// Adds the records that only some batches change, except for idempotency records.
pub(super) fn put_changes(batch: &mut WriteBatch, before: &Metadata, changes: &Changes<'_>) {
    if changes.idempotency.clock != before.idempotency.clock {
        batch.put(key_layout::CLOCK, key_layout::encode(&changes.idempotency.clock));
    }
    for (term, first_index) in &changes.terms {
        batch.put(key_layout::numbered_key(key_layout::TERM, *term), key_layout::encode(first_index));
    }
    for term in before.terms.surplus(changes.terms.len()) {
        batch.delete(key_layout::numbered_key(key_layout::TERM, term));
    }
    if let Some(membership) = &changes.membership {
        batch.put(key_layout::MEMBERSHIP, key_layout::encode(membership));
    }
    if let Some(version) = changes.version {
        batch.put(key_layout::CLUSTER_VERSION, version.to_be_bytes());
    }
    if let Some(tokens) = &changes.tokens {
        for revoked in before.tokens.missing_in(tokens) {
            batch.delete(token_key(revoked));
        }
        for created in tokens.missing_in(&before.tokens) {
            batch.put(token_key(created), key_layout::encode(created));
        }
        put_users(batch, before.tokens.users(), tokens.users());
    }
    if let Some(addresses) = &changes.etcd_addresses {
        batch.put(key_layout::ETCD_ADDRESSES, key_layout::encode(addresses));
    }
    if let Some(timeline) = &changes.timeline {
        batch.put(key_layout::TIMELINE, key_layout::encode(timeline));
    }
    if let Some(follow) = &changes.follow {
        batch.put(key_layout::FOLLOW, key_layout::encode(follow));
    }
    if let Some(settings) = &changes.settings {
        batch.put(key_layout::SETTINGS, key_layout::encode(settings));
        if settings.quotas != before.settings.quotas {
            batch.put(key_layout::QUOTAS, key_layout::encode(&settings.quotas));
        }
    }
    for (name, registration) in &changes.registered {
        let key = [key_layout::REGISTRATION, name.as_bytes()].concat();
        batch.put(key, key_layout::encode(registration));
        batch.put(key_layout::LAST_NODE_ID, key_layout::encode(&changes.last_node_id));
    }
}

fn token_key(token: &Token) -> Vec<u8> {
    [key_layout::TOKEN, &token.hash].concat()
}

fn put_users(batch: &mut WriteBatch, before: &Users, after: &Users) {
    if after.revision() != before.revision() {
        batch.put(key_layout::USERS_REVISION, key_layout::encode(&after.revision()));
        put_differences(batch, key_layout::USER, before.users(), after.users());
        put_differences(batch, key_layout::ROLE, before.roles(), after.roles());
    }
    match after.session_key() {
        key if key == before.session_key() => {}
        Some(key) => batch.put(key_layout::SESSION_KEY, key_layout::encode(key)),
        None => batch.delete(key_layout::SESSION_KEY),
    }
    match (before.is_auth_enabled(), after.is_auth_enabled()) {
        (false, true) => batch.put(key_layout::AUTH_ENABLED, key_layout::encode(&())),
        (true, false) => batch.delete(key_layout::AUTH_ENABLED),
        _ => {}
    }
}

fn put_differences<T: Serialize + Eq>(
    batch: &mut WriteBatch,
    prefix: &[u8],
    before: &BTreeMap<String, Arc<T>>,
    after: &BTreeMap<String, Arc<T>>,
) {
    for name in before.keys().filter(|name| !after.contains_key(*name)) {
        batch.delete([prefix, name.as_bytes()].concat());
    }
    for (name, record) in after.iter().filter(|(name, record)| before.get(*name) != Some(record)) {
        batch.put([prefix, name.as_bytes()].concat(), key_layout::encode(record));
    }
}

pub(super) fn put_idempotency(batch: &mut WriteBatch, before: &Metadata, changes: &Changes<'_>) {
    let key = |index| key_layout::numbered_key(key_layout::IDEMPOTENCY_RECORD, index);
    for (index, record) in changes.idempotency.inserted(&before.idempotency) {
        batch.put(key(*index), key_layout::encode(record));
    }
    for index in changes.idempotency.deleted(&before.idempotency) {
        batch.delete(key(index));
    }
}

/// Adds the records that every batch changes.
pub(super) fn put_applied(
    batch: &mut WriteBatch,
    log_id: LogId,
    revision: Revision,
    hash: StateHash,
    history: Option<HistoryState>,
) {
    batch.put(key_layout::APPLIED, key_layout::encode(&(Some(log_id), revision)));
    batch.put(key_layout::STATE_HASH, key_layout::encode(&hash));
    if let Some(history) = history {
        batch.put(key_layout::HISTORY, key_layout::encode(&history));
    }
}

pub(super) fn decode_applied(stored: &[u8]) -> Result<(Option<LogId>, Revision), StorageError> {
    key_layout::decode("the applied log id", stored)
}

pub(super) fn load_version(db: &DB) -> Result<u32, StorageError> {
    let Some(stored) = db.get_pinned(key_layout::CLUSTER_VERSION)? else { return Ok(version::UNSET) };
    let bytes = (*stored).try_into();
    bytes.map(u32::from_be_bytes).map_err(|error| StorageError::corrupt("the cluster version", error))
}

pub(super) fn load_applied(db: &DB) -> Result<AppliedState, StorageError> {
    let mut applied = AppliedState { version: load_version(db)?, ..AppliedState::default() };
    if let Some(stored) = db.get_pinned(key_layout::APPLIED)? {
        (applied.log_id, applied.revision) = decode_applied(&stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::MEMBERSHIP)? {
        applied.membership = Some(key_layout::decode("the membership", &stored)?);
    }
    Ok(applied)
}

pub(super) fn load(db: &DB) -> Result<Metadata, StorageError> {
    let mut metadata = Metadata { applied: load_applied(db)?, ..Metadata::default() };
    if let Some(stored) = db.get_pinned(key_layout::STATE_HASH)? {
        metadata.hash = key_layout::decode("the state hash", &stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::LAST_NODE_ID)? {
        metadata.last_node_id = key_layout::decode("the last node id", &stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::HISTORY)? {
        metadata.history = Some(key_layout::decode("the state of the history", &stored)?);
    }
    if let Some(stored) = db.get_pinned(key_layout::ETCD_ADDRESSES)? {
        metadata.etcd_addresses = key_layout::decode("the etcd addresses", &stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::TIMELINE)? {
        metadata.timeline = key_layout::decode("the timeline", &stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::SETTINGS)? {
        metadata.settings = key_layout::decode("the settings", &stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::QUOTAS)? {
        std::sync::Arc::make_mut(&mut metadata.settings).quotas = key_layout::decode("the quotas", &stored)?;
    }
    if let Some(stored) = db.get_pinned(key_layout::CLOCK)? {
        metadata.idempotency.clock = key_layout::decode("the clock of idempotency records", &stored)?;
    }
    for_each_under(db, key_layout::IDEMPOTENCY_RECORD, |index, stored| {
        let index = key_layout::decode_number("an idempotency record", index)?;
        metadata.idempotency.push(index, key_layout::decode("an idempotency record", stored)?);
        Ok(())
    })?;
    for_each_under(db, key_layout::TERM, |term, stored| {
        let term = key_layout::decode_number("a term", term)?;
        metadata.terms.insert(term, key_layout::decode("a term", stored)?);
        Ok(())
    })?;
    for_each_under(db, key_layout::REGISTRATION, |name, stored| {
        let name = std::str::from_utf8(name)
            .map_err(|error| StorageError::corrupt("the name of a registration", error))?;
        metadata.registrations.insert(name.to_owned(), key_layout::decode("a registration", stored)?);
        Ok(())
    })?;
    metadata.tokens = Arc::new(load_tokens(db)?);
    metadata.follow = Arc::new(load_follow(db)?);
    Ok(metadata)
}

pub(super) fn load_follow(db: &DB) -> Result<FollowState, StorageError> {
    let stored = db.get_pinned(key_layout::FOLLOW)?;
    stored.map_or(Ok(FollowState::default()), |stored| key_layout::decode("the state of following", &stored))
}

fn load_tokens(db: &DB) -> Result<Tokens, StorageError> {
    let tokens: Tokens = load_all(db, key_layout::TOKEN, "an access token")?.into_iter().collect();
    let Some(stored) = db.get_pinned(key_layout::USERS_REVISION)? else { return Ok(tokens) };
    let revision = key_layout::decode("the revision of the users", &stored)?;
    let (users, roles) =
        (load_all(db, key_layout::USER, "a user")?, load_all(db, key_layout::ROLE, "a role")?);
    let is_auth_enabled = db.get_pinned(key_layout::AUTH_ENABLED)?.is_some();
    let session_key = db.get_pinned(key_layout::SESSION_KEY)?;
    let session_key =
        session_key.map(|stored| key_layout::decode("the key of sessions", &stored)).transpose()?;
    let users = Users::new(revision, users, roles).with_auth_enabled(is_auth_enabled);
    Ok(tokens.with_users(users.with_session_key(session_key)))
}

fn load_all<T: DeserializeOwned>(db: &DB, prefix: &[u8], what: &'static str) -> Result<Vec<T>, StorageError> {
    let mut all = Vec::new();
    for_each_under(db, prefix, |_, stored| key_layout::decode(what, stored).map(|record| all.push(record)))?;
    Ok(all)
}

/// Calls `f` with the key, without `prefix`, and the value of each record under `prefix`, in order.
pub(super) fn for_each_under(
    db: &DB,
    prefix: &[u8],
    mut f: impl FnMut(&[u8], &[u8]) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    for item in db.iterator(IteratorMode::From(prefix, Direction::Forward)) {
        let (key, stored) = item?;
        let Some(rest) = key.strip_prefix(prefix) else { break };
        f(rest, &stored)?;
    }
    Ok(())
}
