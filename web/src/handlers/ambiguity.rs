//! Warns of a `+` that may mean a space, and refuses a change that could hit the wrong keys.
//!
//! Invariant: no change goes ahead on one reading while the other reading matches keys that the caller could have meant.

use std::time::Instant;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use vaultdb_actors::ScanFrom;
use vaultdb_kv::{Consistency, KeyBounds, ListQuery, Need, PageRequest};

use crate::problem::Problem;
use crate::request::key_path::echo;
use crate::request::plus_sign::{is_form_encoded, Readings};
use crate::request::query::{find_readings, raw_pairs};
use crate::route::Route;
use crate::worker::{Call, Worker};

const VAULT_WARNING: HeaderName = HeaderName::from_static("vault-warning");
const ADVICE: &str = "send a space as %20, and a plus as %2B";

/// Adds a warning to the response if a `+` has stayed a plus.
pub(crate) fn warn(route: Route, query: Option<&str>, headers: &mut HeaderMap) {
    let Some(query) = query.filter(|query| query.contains('+')) else { return };
    let names_keys = |name: &str| match name {
        "key" | "prefix" | "start" | "end" | "separator" => true,
        "to" => matches!(route, Route::Copy | Route::Move),
        "after" => route == Route::Diff,
        _ => false,
    };
    let keeps_plus = |value: &str| value.contains('+') && !is_form_encoded(value);
    if let Some((name, _)) =
        raw_pairs(Some(query)).find(|(name, value)| names_keys(name) && keeps_plus(value))
    {
        let warning = format!("the + in {name} was read as a plus: {ADVICE}");
        headers.insert(VAULT_WARNING, HeaderValue::try_from(warning).expect("the names above are ASCII"));
    }
}

/// Refuses a change if the other reading of a parameter matches keys. `bounds_of` says whether the value is a key or a prefix.
///
/// # Errors
/// 400 `invalid_parameter`, and those of a read.
pub(crate) async fn refuse_ambiguous(
    worker: &Worker,
    call: &Call<'_>,
    name: &'static str,
    bounds_of: fn(&[u8]) -> KeyBounds,
    deadline: Instant,
) -> Result<(), Problem> {
    let Some(Readings { chosen, other: Some(other) }) = find_readings(call.http.uri().query(), name)? else {
        return Ok(());
    };
    let bounds = bounds_of(&other);
    // A refusal would reveal that keys exist where the caller has no rights.
    let needs = [Need::ReadRange(&bounds), Need::WriteRange(&bounds)];
    if needs.iter().all(|need| call.caller.check(need).is_err()) {
        return Ok(());
    }
    let query = ListQuery { within: Some([bounds].into()), keys_only: true, ..ListQuery::default() };
    let request = PageRequest { query, after: None, items_max: 1, bytes_max: 0, encode: |_, _| () };
    let (_, page) =
        worker.node.scan(ScanFrom::Now(Consistency::Linearizable.into()), request, deadline).await?;
    if page.items == 0 {
        return Ok(());
    }
    Err(Problem::parameter(name, format!("could mean {} or {}: {ADVICE}", echo(&chosen), echo(&other))))
}
