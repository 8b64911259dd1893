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
    for (term, first_index) in &changes.terms {
        batch.put(key_layout::numbered_key(key_layout::TERM, *term), key_layout::encode(first_index));
    }
    for term in before.terms.surplus(changes.terms.len()) {
        batch.delete(key_layout::numbered_key(key_layout::TERM, term));
    }
    put_if_changed(batch, key_layout::MEMBERSHIP, &changes.membership);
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
    put_if_changed(batch, key_layout::ETCD_ADDRESSES, &changes.etcd_addresses);
    put_if_changed(batch, key_layout::TIMELINE, &changes.timeline);
    put_if_changed(batch, key_layout::FOLLOW, &changes.follow);
    if let Some(settings) = &changes.settings {
        batch.put(key_layout::SETTINGS, key_layout::encode(settings));
        if settings.quotas != before.settings.quotas {
            batch.put(key_layout::QUOTAS, key_layout::encode(&settings.quotas));
        }
        if settings.archive_state != before.settings.archive_state {
            batch.put(key_layout::ARCHIVE_STATE, key_layout::encode(&settings.archive_state));
        }
    }
    for (name, registration) in &changes.registered {
        let key = [key_layout::REGISTRATION, name.as_bytes()].concat();
        batch.put(key, key_layout::encode(registration));
        batch.put(key_layout::LAST_NODE_ID, key_layout::encode(&changes.last_node_id));
    }
}

fn put_if_changed<T: Serialize>(batch: &mut WriteBatch, key: &[u8], changed: &Option<T>) {
    if let Some(record) = changed {
        batch.put(key, key_layout::encode(record));
    }
}

fn token_key(token: &Token) -> Vec<u8> {
    [key_layout::TOKEN, &token.hash].concat()
}

fn put_users(batch: &mut WriteBatch, before: &Users, after: &Users) {
    // The end of a session changes a user, but not the revision.
    put_differences(batch, key_layout::USER, before.users(), after.users());
    if after.revision() != before.revision() {
        batch.put(key_layout::USERS_REVISION, key_layout::encode(&after.revision()));
        put_differences(batch, key_layout::ROLE, before.roles(), after.roles());
        let monitoring_roles = after.monitoring_roles();
        if monitoring_roles != before.monitoring_roles() {
            batch.put(key_layout::MONITORING_ROLES, key_layout::encode(&monitoring_roles));
        }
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

pub(super) fn get<T: DeserializeOwned>(db: &DB, key: &[u8], what: &str) -> Result<Option<T>, StorageError> {
    db.get_pinned(key)?.map(|stored| key_layout::decode(what, &stored)).transpose()
}

pub(super) fn load_version(db: &DB) -> Result<u32, StorageError> {
    let Some(stored) = db.get_pinned(key_layout::CLUSTER_VERSION)? else { return Ok(version::UNSET) };
    let bytes = (*stored).try_into();
    bytes.map(u32::from_be_bytes).map_err(|error| StorageError::corrupt("the cluster version", error))
}

pub(super) fn load_applied(db: &DB) -> Result<AppliedState, StorageError> {
    let version = load_version(db)?;
    let (log_id, revision) = get(db, key_layout::APPLIED, "the applied log id")?.unwrap_or_default();
    Ok(AppliedState {
        log_id,
        revision,
        version,
        membership: get(db, key_layout::MEMBERSHIP, "the membership")?,
    })
}

pub(crate) fn load(db: &DB) -> Result<Metadata, StorageError> {
    let mut metadata = Metadata {
        applied: load_applied(db)?,
        hash: get(db, key_layout::STATE_HASH, "the state hash")?.unwrap_or_default(),
        last_node_id: get(db, key_layout::LAST_NODE_ID, "the last node id")?.unwrap_or_default(),
        history: get(db, key_layout::HISTORY, "the state of the history")?,
        etcd_addresses: get(db, key_layout::ETCD_ADDRESSES, "the etcd addresses")?.unwrap_or_default(),
        timeline: get(db, key_layout::TIMELINE, "the timeline")?.unwrap_or_default(),
        settings: get(db, key_layout::SETTINGS, "the settings")?.unwrap_or_default(),
        tokens: Arc::new(load_tokens(db)?),
        follow: Arc::new(load_follow(db)?),
        ..Metadata::default()
    };
    Arc::make_mut(&mut metadata.settings).quotas =
        get(db, key_layout::QUOTAS, "the quotas")?.unwrap_or_default();
    Arc::make_mut(&mut metadata.settings).archive_state =
        get(db, key_layout::ARCHIVE_STATE, "the state of the archive")?.unwrap_or_default();
    metadata.idempotency.clock =
        get(db, key_layout::CLOCK, "the clock of idempotency records")?.unwrap_or_default();
    for_each_under(db, key_layout::IDEMPOTENCY_RECORD, |index, stored| {
        let index = key_layout::decode_number("an idempotency record", index)?;
        metadata.idempotency.push(index, key_layout::decode("an idempotency record", stored)?);
        Ok(())
    })?;
    for_each_under(db, key_layout::DISCARDED_KEYS, |index, stored| {
        let what = "a block of idempotency keys";
        let index = key_layout::decode_number(what, index)?;
        metadata.idempotency.discarded.push(index, &key_layout::decode(what, stored)?);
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
    Ok(metadata)
}

pub(super) fn load_follow(db: &DB) -> Result<FollowState, StorageError> {
    Ok(get(db, key_layout::FOLLOW, "the state of following")?.unwrap_or_default())
}

fn load_tokens(db: &DB) -> Result<Tokens, StorageError> {
    let tokens: Tokens = load_all(db, key_layout::TOKEN, "an access token")?.into_iter().collect();
    let revision = get(db, key_layout::USERS_REVISION, "the revision of the users")?;
    let Some(revision) = revision else { return Ok(tokens) };
    let users = load_all(db, key_layout::USER, "a user")?;
    let roles = load_all(db, key_layout::ROLE, "a role")?;
    let is_auth_enabled = db.get_pinned(key_layout::AUTH_ENABLED)?.is_some();
    let session_key = get(db, key_layout::SESSION_KEY, "the key of sessions")?;
    let monitoring_roles =
        get(db, key_layout::MONITORING_ROLES, "the roles that monitor")?.unwrap_or_default();
    let users = Users::new(revision, users, roles).with_auth_enabled(is_auth_enabled);
    let users = users.with_monitoring_roles(monitoring_roles);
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
