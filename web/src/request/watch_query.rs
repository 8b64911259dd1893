//! Query parameters of a watch.

use vaultdb_actors::WatchRequest;
use vaultdb_kv::{Key, KeyBounds, KeySet, ListQuery, Revision};

use crate::problem::Problem;
use crate::request::list_query::{parse_bytes, ListParams};
use crate::request::query::{decode, find_number, pairs, parse_bool, set_once};

/// `last_id` is that of a client that reconnects, and replaces `since`.
///
/// # Errors
/// 400 `invalid_parameter` for a malformed, repeated or contradictory parameter; 400 or 413 for an invalid key.
pub(crate) fn parse_watch(query: Option<&str>, last_id: Option<Revision>) -> Result<WatchRequest, Problem> {
    let (mut key, mut before, mut kinds) = (None, None, None);
    for pair in pairs(query) {
        let (name, value) = pair?;
        match &*name {
            "key" => set_once(&mut key, "key", Key::new(parse_bytes("key", value)?)?)?,
            "before" => set_once(&mut before, "before", parse_bool("before", value)?)?,
            "kinds" => set_once(&mut kinds, "kinds", parse_kinds(&decode(value)?)?)?,
            _ => {}
        }
    }
    let range = ListParams::parse(query)?.query();
    let keys = match key {
        None => watched_range(&range)?,
        Some(key) if range == ListQuery::default() => KeySet::One(key),
        Some(_) => return Err(Problem::parameter("key", "cannot be combined with prefix, start or end")),
    };
    let start = last_id.or(find_number(query, "since")?).map(|since| since.saturating_add(1));
    let (sets, deletes) = kinds.unwrap_or((true, true));
    Ok(WatchRequest { keys, start, with_before: before.unwrap_or(false), sets, deletes })
}

/// # Errors
/// 400 `invalid_parameter` for a range in which nothing can ever change.
pub(crate) fn watched_range(range: &ListQuery) -> Result<KeySet, Problem> {
    let bounds: Option<KeyBounds> = range.bounds(None);
    bounds
        .map(KeySet::Range)
        .ok_or_else(|| Problem::parameter("start", "no key is within prefix, start and end"))
}

/// Whether sets and deletes are wanted.
fn parse_kinds(text: &str) -> Result<(bool, bool), Problem> {
    match text {
        "set" => Ok((true, false)),
        "delete" => Ok((false, true)),
        "set,delete" | "delete,set" => Ok((true, true)),
        _ => Err(Problem::parameter("kinds", "must be set, delete or set,delete")),
    }
}
