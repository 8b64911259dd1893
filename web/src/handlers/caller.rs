//! `GET /v1/caller`: who the sender of the request is, and which keys it may read and write.

use base64::prelude::{Engine, BASE64_STANDARD};
use serde_json::{json, Value};
use vaultdb_edge::Caller;
use vaultdb_kv::users::Rights;
use vaultdb_kv::{KeyBounds, Principal};

use crate::response::reply::Reply;

pub(crate) fn describe(caller: &Caller) -> Reply {
    let ranges = |rights| Vec::from_iter(caller.granted(rights).into_iter().map(range));
    Reply::json(&json!({
        "name": caller.principal().filter(|_| !caller.is_unchecked()).map(Principal::to_string),
        "read": ranges(Rights::Read),
        "write": ranges(Rights::Write),
    }))
}

/// The bounds are always in Base64, because the end of a prefix is often not UTF-8.
fn range(KeyBounds { lower, upper }: KeyBounds) -> Value {
    let encode = |bytes| BASE64_STANDARD.encode(bytes);
    json!({ "start_base64": encode(lower), "end_base64": upper.map(encode) })
}
