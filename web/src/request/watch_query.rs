//! Query parameters of a watch.

use vaultdb_actors::WatchRequest;
use vaultdb_kv::limits::WATCH_PREFIXES_MAX;
use vaultdb_kv::{KeyBounds, KeySet, ListQuery, Revision};

use crate::problem::Problem;
use crate::request::list_query::ListParams;
use crate::request::query::{decode, find, find_flag, find_key, find_number, pairs, parse_bytes};

/// Returns the ranges of a watch that names several prefixes, and otherwise none.
///
/// # Errors
/// Fails with 400 `invalid_parameter` if there are too many, or if the watch also names its keys in another way.
pub(crate) fn several_prefixes(query: Option<&str>) -> Result<Vec<KeyBounds>, Problem> {
    let (mut ranges, mut has_other_keys) = (Vec::new(), false);
    for pair in pairs(query) {
        match pair? {
            (name, value) if name == "prefix" => {
                ranges.push(KeyBounds::prefix(&parse_bytes("prefix", value)?))
            }
            (name, _) => has_other_keys |= matches!(&*name, "key" | "start" | "end"),
        }
    }
    match ranges.len() {
        0 | 1 => Ok(Vec::new()),
        _ if has_other_keys => {
            Err(Problem::parameter("prefix", "several cannot be combined with key, start or end"))
        }
        2..=WATCH_PREFIXES_MAX => Ok(ranges),
        _ => {
            let reason = format!("may be given at most {WATCH_PREFIXES_MAX} times");
            Err(Problem::parameter("prefix", reason).with_limit(WATCH_PREFIXES_MAX as u64))
        }
    }
}

/// With [`several_prefixes`], the request has the smallest range that covers them.
///
/// `last_id` is that of a client that reconnects, and replaces `since`.
///
/// # Errors
/// 400 `invalid_parameter` for a malformed, repeated or contradictory parameter; 400 or 413 for an invalid key.
pub(crate) fn parse_watch(
    query: Option<&str>,
    prefixes: &[KeyBounds],
    last_id: Option<Revision>,
) -> Result<WatchRequest, Problem> {
    let key = find_key(query, "key")?;
    let with_before = find_flag(query, "before")?;
    let kinds = find(query, "kinds", |value| parse_kinds(&decode(value)?))?;
    let keys = match prefixes.iter().cloned().reduce(KeyBounds::hull) {
        Some(hull) => KeySet::Range(hull),
        None => match (key, ListParams::parse(query)?.query()) {
            (None, range) => watched_range(&range)?,
            (Some(key), range) if range == ListQuery::default() => KeySet::One(key),
            (Some(_), _) => {
                return Err(Problem::parameter("key", "cannot be combined with prefix, start or end"))
            }
        },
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
