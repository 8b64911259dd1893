//! Refuses the query parameters that a route does not have.
//!
//! Invariant: no request is served without a parameter on whose effect its sender may rely, such as `?if_absent=true` or `?prefx=a`.

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;
use crate::request::query::pairs;
use crate::route::{Flag, Route, Verb};

/// Libraries for browsers add this parameter to a read, so that no cache answers it.
const CACHE_BUSTER: &str = "_";

/// # Errors
/// 400 `invalid_parameter` with the parameters that the route has.
pub(crate) fn refuse_unknown(route: Route, verb: Verb, query: Option<&str>) -> Result<(), Problem> {
    if route.has(Flag::AnyParameters) {
        return Ok(());
    }
    for pair in pairs(query) {
        let (name, _) = pair?;
        let is_cache_buster = verb.is_read() && name == CACHE_BUSTER;
        if !is_cache_buster && !route.parameters(verb).any(|known| known == name) {
            return Err(unknown(route, verb, &name));
        }
    }
    Ok(())
}

fn unknown(route: Route, verb: Verb, name: &str) -> Problem {
    let advice = match route {
        Route::Kv | Route::Key if verb.is_read() => {
            "; to list keys, use GET /v1/kv?prefix=, and write a ? in a key as %3F"
        }
        Route::Kv | Route::Key => {
            "; send a condition as the header If-Match or If-None-Match, and write a ? in a key as %3F"
        }
        _ => "",
    };
    let detail = format!(
        "unknown query parameter {}: {} {} accepts {}{advice}",
        echo(name.as_bytes()),
        verb.as_str(),
        route.pattern(),
        route.parameters(verb).collect::<Vec<_>>().join(", "),
    );
    Problem::new(Code::InvalidParameter, detail)
}
