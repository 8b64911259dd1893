//! Query parameters of a watch.

use vaultdb_actors::WatchRequest;
use vaultdb_kv::{KeyBounds, KeySet, ListQuery, Revision};

use crate::problem::Problem;
use crate::request::list_query::ListParams;
use crate::request::query::{decode, find, find_flag, find_key, find_number};

/// `last_id` is that of a client that reconnects, and replaces `since`.
///
/// # Errors
/// 400 `invalid_parameter` for a malformed, repeated or contradictory parameter; 400 or 413 for an invalid key.
pub(crate) fn parse_watch(query: Option<&str>, last_id: Option<Revision>) -> Result<WatchRequest, Problem> {
    let key = find_key(query, "key")?;
    let with_before = find_flag(query, "before")?;
    let kinds = find(query, "kinds", |value| parse_kinds(&decode(value)?))?;
    let range = ListParams::parse(query)?.query();
    let keys = match key {
        None => watched_range(&range)?,
        Some(key) if range == ListQuery::default() => KeySet::One(key),
        Some(_) => return Err(Problem::parameter("key", "cannot be combined with prefix, start or end")),
    };
    let start = last_id.or(find_number(query, "since")?).map(|since| since.saturating_add(1));
    let (sets, deletes) = kinds.unwrap_or((true, true));
    Ok(WatchRequest { keys, start, with_before, sets, deletes })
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
