//! The query parameters of each route.
//!
//! Invariant: no parameter is silently ignored. A client that sends `?cas=0` expects a conditional write.

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;
use crate::request::query::pairs;
use crate::route::{Route, Verb};

pub(crate) fn known_parameters(route: Route, verb: Verb) -> impl Iterator<Item = &'static str> {
    let own: &[&str] = match route {
        Route::Kv if verb == Verb::Put => &["ack", "redirect", "ttl", "lease"],
        Route::Keys | Route::Key | Route::Kv | Route::Txn if !verb.is_read() => &["ack", "redirect"],
        Route::List if !verb.is_read() => &["prefix", "ack", "redirect"],
        // Clients that follow redirects may always send it. Any node answers a read itself.
        Route::Key | Route::Kv => &["redirect", "revision", "changed_since"],
        Route::List => &[
            "prefix",
            "start",
            "end",
            "limit",
            "reverse",
            "keys_only",
            "cursor",
            "revision",
            "changed_since",
        ],
        Route::Livez | Route::Readyz => &["verbose"],
        Route::Watch => &["key", "prefix", "start", "end", "since", "until", "before", "kinds"],
        Route::Diff => &["prefix", "from", "to", "after", "limit"],
        Route::Undo => &["prefix", "from", "to", "after"],
        Route::Leases if verb.is_read() => &["after", "limit"],
        Route::Lock if verb == Verb::Delete => &["lease"],
        Route::Events => &["since"],
        Route::Observation => &["since", "figures_since_ms"],
        _ => &[],
    };
    let of_reads: &[&str] =
        if route.reads_state(verb) { &["consistency", "max_staleness", "min_revision"] } else { &[] };
    own.iter().chain(of_reads).copied().chain(["timeout"])
}

/// # Errors
/// 400 `invalid_parameter` for a parameter that the route does not have.
pub(crate) fn refuse_unknown(route: Route, verb: Verb, query: Option<&str>) -> Result<(), Problem> {
    // Load balancers and scrapers add parameters of their own.
    if matches!(route, Route::Livez | Route::Readyz | Route::Metrics) {
        return Ok(());
    }
    for pair in pairs(query) {
        let (name, _) = pair?;
        if !known_parameters(route, verb).any(|known| known == name) {
            let detail = format!(
                "unknown query parameter {}: {} {} accepts {}{}",
                echo(name.as_bytes()),
                verb.as_str(),
                route.pattern(),
                known_parameters(route, verb).collect::<Vec<_>>().join(", "),
                alternative(&name),
            );
            return Err(Problem::new(Code::InvalidParameter, detail));
        }
    }
    Ok(())
}

/// For parameters that users know from Consul and etcd.
fn alternative(name: &str) -> &'static str {
    match name {
        "cas" | "prevExist" | "prevIndex" => {
            "; for compare-and-set, send the header If-Match or If-None-Match"
        }
        "acquire" | "release" => "; for locks, use /v1/locks/{name}",
        "recurse" | "recursive" | "keys" => "; to list keys, use GET /v1/kv?prefix=",
        "index" | "wait" | "waitIndex" => "; to wait for a change, read with changed_since",
        _ => "",
    }
}
