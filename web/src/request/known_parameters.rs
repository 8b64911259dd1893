//! Refuses or ignores the query parameters that a route does not have.
//!
//! Releases before 0.3.0 ignored every unknown parameter, and programs rely on that for cache busters and the like.
//! Invariant: no parameter is ignored silently, and none whose sender expects an effect: `?cas=0` means a conditional write.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{percent_encode, AsciiSet, NON_ALPHANUMERIC};

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;
use crate::request::query::{decode, raw_pairs};
use crate::route::{Flag, Route, Verb};

const VAULT_IGNORED_PARAMETERS: HeaderName = HeaderName::from_static("vault-ignored-parameters");
/// More unknown names in one request are refused: each is compared with all known ones.
const IGNORED_MAX: usize = 64;
/// What the header shows of them.
const NAMED_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 32;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The parameters of release 0.2.0 that say how to serve a request. The list is final, like the next one.
const MANNERS_OF_0_2_0: &[&str] = &["consistency", "max_staleness", "redirect", "ack", "verbose"];
/// Those that say which data it is about.
const SELECTORS_OF_0_2_0: &[&str] = &[
    "prefix",
    "start",
    "end",
    "limit",
    "reverse",
    "keys_only",
    "cursor",
    "since",
    "figures_since_ms",
    "min_revision",
];

/// Parameters of Consul, etcd, Redis and other stores, without case and underscores, and what to do instead.
const OF_OTHER_STORES: &[(&[&str], &str)] = &[
    (
        &["cas", "prevexist", "previndex", "prevvalue", "nx", "xx", "ifmatch", "ifnonematch"],
        "; for compare-and-set, send the header If-Match or If-None-Match",
    ),
    (&["acquire", "release"], "; for locks, use /v1/locks/{name}"),
    (&["recurse", "recursive", "keys", "separator", "rangeend"], "; to list keys, use GET /v1/kv?prefix="),
    (&["index", "wait", "waitindex"], "; to wait for a change, read with changed_since"),
    (&["consistent", "quorum"], "; for the latest state, read with consistency=linearizable"),
    (&["ex", "px", "expire", "expires", "expiration", "expirationttl", "refresh"], ""),
    (&["dc", "ns", "partition", "flags", "dir", "rev", "dryrun"], ""),
];

/// Release 0.3.0 ignored these everywhere, so routes that do not have them still do.
const AFTER_0_3_0: &[&str] = &[
    "separator",
    "sort",
    "window",
    "exact",
    "lines",
    "tz",
    "by",
    "text",
    "ignore_case",
    "overwrite",
    "dry_run",
    "part",
    "pass",
    "grow_after",
];

static OF_ANY_ROUTE: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let of_route = |route: Route| Verb::ALL.into_iter().flat_map(move |verb| route.parameters(verb));
    Route::all().flat_map(of_route).filter(|name| !AFTER_0_3_0.contains(name)).collect()
});

/// The names in a query that have no effect, each once.
#[derive(Debug, Default)]
pub(crate) struct Ignored<'a>(Vec<Cow<'a, str>>);

impl<'a> Ignored<'a> {
    /// # Errors
    /// 400 `invalid_parameter` for a parameter that the route neither has nor may ignore.
    pub(crate) fn find(route: Route, verb: Verb, query: Option<&'a str>) -> Result<Self, Problem> {
        let ignores_all = route.has(Flag::AnyParameters);
        let mut names = Vec::new();
        for (name, _) in raw_pairs(query) {
            // Handlers that read parameters refuse a malformed name.
            let name = decode(name).unwrap_or(Cow::Borrowed(name));
            if route.parameters(verb).any(|known| known == name) || names.contains(&name) {
                continue;
            }
            match (names.len() < IGNORED_MAX, ignores_all) {
                (true, true) => names.push(name),
                (true, false) if may_ignore(route, verb, &name) => names.push(name),
                (true, false) => return Err(unknown(route, verb, &name)),
                (false, true) => break,
                (false, false) => {
                    let detail = format!("the query has more than {IGNORED_MAX} unknown parameters");
                    return Err(Problem::new(Code::InvalidParameter, detail));
                }
            }
        }
        Ok(Self(names))
    }

    /// Names are percent-encoded, so `*` can stand for what is left out.
    pub(crate) fn name_in(&self, headers: &mut HeaderMap) {
        if self.0.is_empty() {
            return;
        }
        let shown = |name: &Cow<'_, str>| match name.as_bytes().split_at_checked(NAME_BYTES_MAX) {
            Some((start, [_, ..])) => format!("{}*", percent_encode(start, ESCAPED)),
            _ => percent_encode(name.as_bytes(), ESCAPED).to_string(),
        };
        let more = (self.0.len() > NAMED_MAX).then(|| "*".to_owned());
        let list = self.0.iter().take(NAMED_MAX).map(shown).chain(more).collect::<Vec<_>>().join(", ");
        headers.insert(VAULT_IGNORED_PARAMETERS, HeaderValue::try_from(list).expect("visible characters"));
    }
}

/// `name` is not a parameter of this route.
fn may_ignore(route: Route, verb: Verb, name: &str) -> bool {
    if !verb.is_read() && route.has(Flag::StrictChanges) {
        return false;
    }
    if SELECTORS_OF_0_2_0.contains(&name) {
        return !route.has(Flag::StrictRange);
    }
    if MANNERS_OF_0_2_0.contains(&name) {
        return true;
    }
    let name = normalize(name);
    // Such as `ttl_ms`.
    let has_suffix = |own: &str| name.strip_prefix(own).is_some_and(|suffix| suffix.starts_with('_'));
    advice_for_other_store(&name).is_none()
        && !OF_ANY_ROUTE.iter().copied().chain(route.parameters(verb)).any(|real| resembles(&name, real))
        && !route.parameters(verb).any(has_suffix)
}

fn normalize(name: &str) -> String {
    name.trim_matches(|c: char| !c.is_alphanumeric()).to_ascii_lowercase().replace('-', "_")
}

/// Whether `given` is `real`, or a slip in typing it.
fn resembles(given: &str, real: &str) -> bool {
    let edits_max = if real.len() >= "revision".len() { 2 } else { 1 };
    if given.len().abs_diff(real.len()) > edits_max || strsim::osa_distance(given, real) > edits_max {
        return false;
    }
    // One edit makes another word of a short one: `rnd` is no slip of `end`, nor `t` of `to`.
    let has_letters_of = |a: &str, b: &str| b.chars().all(|letter| a.contains(letter));
    real.len() >= "limit".len()
        || given.strip_suffix('s') == Some(real)
        || (has_letters_of(given, real) && has_letters_of(real, given))
}

fn advice_for_other_store(normalized: &str) -> Option<&'static str> {
    let name = normalized.replace('_', "");
    OF_OTHER_STORES.iter().find(|(names, _)| names.contains(&name.as_str())).map(|(_, advice)| *advice)
}

fn unknown(route: Route, verb: Verb, name: &str) -> Problem {
    let detail = format!(
        "unknown query parameter {}: {} {} accepts {}{}",
        echo(name.as_bytes()),
        verb.as_str(),
        route.pattern(),
        route.parameters(verb).collect::<Vec<_>>().join(", "),
        advice_for_other_store(&normalize(name)).unwrap_or_default(),
    );
    Problem::new(Code::InvalidParameter, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(route: Route, verb: Verb, query: &str) -> Result<Option<String>, Problem> {
        let mut headers = HeaderMap::new();
        Ignored::find(route, verb, Some(query))?.name_in(&mut headers);
        Ok(headers.get(VAULT_IGNORED_PARAMETERS).map(|value| value.to_str().expect("ASCII").to_owned()))
    }

    #[test]
    fn only_harmless_names_are_ignored() {
        let harmless =
            "_ _t t ts v r rnd rand cb nocache timestamp time version utm utm_source pretty format id \
                        request_id env sort tz state consistency min_revision verbose since prefix limit";
        let harmful = "prefx Prefix perfix prefix[] _limit keysOnly keys-only consistancy minrev_ision timout \
                       timeout_ms tll ttls TTL ttl_seconds leas akc revision changed_since from cas CAS acquire \
                       recurse prevValue prev_value dry-run";
        for (names, expected) in [(harmless, true), (harmful, false)] {
            for name in names.split(' ') {
                assert_eq!(may_ignore(Route::Kv, Verb::Put, name), expected, "{name}");
            }
        }
    }

    #[test]
    fn requests_that_destroy_a_range_ignore_nothing() {
        for (route, verb) in
            [(Route::List, Verb::Delete), (Route::Undo, Verb::Post), (Route::Compact, Verb::Post)]
        {
            for query in ["limit=1", "end=b", "only=a", "consistency=stale", "%zz"] {
                assert!(header(route, verb, query).is_err(), "{route:?} {query}");
            }
        }
    }

    #[test]
    fn newer_reads_of_ranges_ignore_no_selector() {
        for (route, query) in
            [(Route::Watch, "limit=1"), (Route::Diff, "since=5"), (Route::Leases, "prefix=a")]
        {
            assert!(header(route, Verb::Get, query).is_err(), "{route:?} {query}");
            assert!(header(route, Verb::Get, "redirect=true&_=1").is_ok(), "{route:?}");
        }
    }

    #[test]
    fn the_header_is_escaped_and_bounded() {
        let of = |route, query: &str| header(route, Verb::Get, query).map_err(|problem| problem.detail);
        let named = |query: &str| of(Route::Status, query).expect("ignored").expect("named");
        assert_eq!(of(Route::Status, "timeout=1s&&"), Ok(None));
        assert_eq!(named("x=1&timeout=1s&%78=2&y"), "x, y");
        assert_eq!(named("a%0D%0Ab:%20c,*=secret&%C3%A9&100%"), "a%0D%0Ab%3A%20c%2C%2A, %C3%A9, 100%25");
        let longest = "n".repeat(NAME_BYTES_MAX);
        assert_eq!(named(&format!("{longest}&{longest}n")), format!("{longest}, {longest}*"));
        let many = |count| (0..count).map(|i| format!("p{i}&")).collect::<String>();
        assert_eq!(named(&many(IGNORED_MAX)), "p0, p1, p2, p3, p4, p5, p6, p7, *");
        assert!(of(Route::Status, &many(IGNORED_MAX + 1)).is_err());
        assert!(of(Route::Livez, &many(IGNORED_MAX + 1)).is_ok());
    }
}
