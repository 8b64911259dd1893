//! Query parameters that many routes share.
//!
//! Invariant: in a query, `+` is a space, as in a form (URL standard, section 5.1).

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use vaultdb_kv::etag::revision_of_etag;
use vaultdb_kv::limits::REQUEST_TIMEOUT_MS_MAX;
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{Consistency, Freshness, Key, LeaseId, Revision, Ttl};

use crate::problem::{Code, Problem};
use crate::request::key_path::percent_decode;

const TIMEOUT_MIN: Duration = Duration::from_millis(1);
const TIMEOUT_MAX: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS_MAX);
const MAX_STALENESS_MIN: Duration = Duration::from_millis(1);

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ack {
    /// Once it is committed and applied.
    Majority,
    /// Once it is on the leader's disk.
    Leader,
}

/// Parameters that are not in this list are left to the route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Params {
    pub(crate) consistency: Option<Consistency>,
    pub(crate) max_staleness: Option<Duration>,
    pub(crate) min_revision: Option<Revision>,
    /// Reads an earlier state.
    pub(crate) revision: Option<Revision>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) redirect: Option<bool>,
    pub(crate) ack: Option<Ack>,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) ttl: Option<Ttl>,
    pub(crate) verbose: bool,
}

impl Params {
    /// # Errors
    /// 400 `invalid_parameter` for a malformed or repeated parameter.
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Params::default();
        for pair in pairs(query) {
            let (name, value) = pair?;
            match &*name {
                "consistency" => {
                    let level = decode(value)?.parse::<Consistency>()?;
                    set_once(&mut params.consistency, "consistency", level)?;
                }
                "timeout" => set_once(&mut params.timeout, "timeout", parse_timeout(&decode(value)?)?)?,
                "redirect" => set_once(&mut params.redirect, "redirect", parse_bool("redirect", value)?)?,
                "revision" => set_once(&mut params.revision, "revision", parse_revision(value)?)?,
                "lease" => set_once(&mut params.lease, "lease", decode(value)?.parse()?)?,
                "ttl" => set_once(&mut params.ttl, "ttl", decode(value)?.parse()?)?,
                "verbose" => params.verbose = true,
                "ack" => set_once(&mut params.ack, "ack", parse_ack(&decode(value)?)?)?,
                "max_staleness" => {
                    let staleness = parse_staleness(&decode(value)?)?;
                    set_once(&mut params.max_staleness, "max_staleness", staleness)?;
                }
                "min_revision" => {
                    let revision = parse_number("min_revision", value)?;
                    set_once(&mut params.min_revision, "min_revision", revision)?;
                }
                _ => {}
            }
        }
        Ok(params)
    }

    /// How fresh the state must be that a read sees. `max_staleness` alone implies a `stale` read.
    ///
    /// # Errors
    /// 400 `invalid_parameter` for `max_staleness` with a level that is never stale.
    pub(crate) fn freshness(&self, default: Consistency) -> Result<Freshness, Problem> {
        let Params { max_staleness, min_revision, .. } = *self;
        let implied = if max_staleness.is_some() { Consistency::Stale } else { default };
        let consistency = self.consistency.unwrap_or(implied);
        if max_staleness.is_some() && consistency != Consistency::Stale {
            let reason = format!("requires consistency=stale; a {consistency} read is never stale");
            return Err(Problem::parameter("max_staleness", reason));
        }
        Ok(Freshness { consistency, max_staleness, min_revision })
    }
}

/// The parameters of a query in their order, with decoded names and encoded values.
pub(crate) fn pairs(query: Option<&str>) -> impl Iterator<Item = Result<(Cow<'_, str>, &str), Problem>> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| Ok((decode(name)?, value)))
}

pub(crate) fn set_once<T>(slot: &mut Option<T>, name: &'static str, value: T) -> Result<(), Problem> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(Problem::parameter(name, "given more than once")),
    }
}

pub(crate) fn decode(raw: &str) -> Result<Cow<'_, str>, Problem> {
    if !raw.contains(['%', '+']) {
        return Ok(Cow::Borrowed(raw));
    }
    let text = decode_bytes(raw).ok().and_then(|bytes| String::from_utf8(bytes.into()).ok());
    text.map(Cow::Owned)
        .ok_or_else(|| Problem::new(Code::InvalidParameter, "the query has a malformed percent-encoding"))
}

/// The error is the position of a malformed escape.
fn decode_bytes(raw: &str) -> Result<Bytes, usize> {
    percent_decode(&raw.replace('+', " "))
}

/// Reads a whole number without a sign.
pub(crate) fn number(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

fn parse_number(name: &'static str, value: &str) -> Result<u64, Problem> {
    number(&decode(value)?).ok_or_else(|| Problem::parameter(name, "must be a whole number"))
}

/// Refuses 0, which users of etcd would take for the current revision.
pub(crate) fn parse_revision(value: &str) -> Result<Revision, Problem> {
    match parse_number("revision", value)? {
        0 => {
            Err(Problem::parameter("revision", "must be at least 1; leave it out to read the current state"))
        }
        revision => Ok(revision),
    }
}

pub(crate) fn find_number(query: Option<&str>, name: &'static str) -> Result<Option<u64>, Problem> {
    find(query, name, |value| parse_number(name, value))
}

/// Reads `changed_since`, which takes a revision or the `ETag` that has it.
pub(crate) fn find_changed_since(query: Option<&str>) -> Result<Option<Revision>, Problem> {
    find(query, "changed_since", |value| {
        let text = decode(value)?;
        let revision = number(&text).or_else(|| revision_of_etag(&text));
        revision.ok_or_else(|| Problem::parameter("changed_since", "must be a whole number or an ETag"))
    })
}

pub(crate) fn find_flag(query: Option<&str>, name: &'static str) -> Result<bool, Problem> {
    Ok(find(query, name, |value| parse_bool(name, value))?.unwrap_or(false))
}

pub(crate) fn find_bytes(query: Option<&str>, name: &'static str) -> Result<Option<Bytes>, Problem> {
    find(query, name, |value| parse_bytes(name, value))
}

pub(crate) fn find_key(query: Option<&str>, name: &'static str) -> Result<Option<Key>, Problem> {
    Ok(find_bytes(query, name)?.map(Key::new).transpose()?)
}

/// Returns the prefix of a request that changes something. It is empty only for `all=true`, because an empty parameter may come from an
/// unset variable.
pub(crate) fn find_prefix_or_all(query: Option<&str>) -> Result<Bytes, Problem> {
    match (find_bytes(query, "prefix")?, find_flag(query, "all")?) {
        (Some(prefix), false) if !prefix.is_empty() => Ok(prefix),
        (None, true) => Ok(Bytes::new()),
        (Some(_), true) => Err(Problem::parameter("all", "cannot be combined with prefix")),
        (_, false) => Err(Problem::parameter(
            "prefix",
            "is required and must not be empty; for all keys, give all=true instead",
        )),
    }
}

/// A parameter that [`Params`] leaves to the route. `parse` gets its encoded value.
pub(crate) fn find<T>(
    query: Option<&str>,
    name: &'static str,
    parse: impl Fn(&str) -> Result<T, Problem>,
) -> Result<Option<T>, Problem> {
    let mut found = None;
    for pair in pairs(query) {
        let (given, value) = pair?;
        if given == name {
            set_once(&mut found, name, parse(value)?)?;
        }
    }
    Ok(found)
}

pub(crate) fn parse_bytes(name: &'static str, value: &str) -> Result<Bytes, Problem> {
    decode_bytes(value)
        .map_err(|at| Problem::parameter(name, format!("has a malformed percent-encoding at byte {at}")))
}

/// The case does not matter, because the libraries of Python and .NET send `True`.
pub(crate) fn parse_bool(name: &'static str, value: &str) -> Result<bool, Problem> {
    match decode(value)?.to_ascii_lowercase().as_str() {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(Problem::parameter(name, "must be true or false")),
    }
}

fn parse_timeout(text: &str) -> Result<Duration, Problem> {
    let timeout = parse_duration(text).map_err(|reason| Problem::parameter("timeout", reason))?;
    if !(TIMEOUT_MIN..=TIMEOUT_MAX).contains(&timeout) {
        let reason = format!("must be from 1ms to {}s", TIMEOUT_MAX.as_secs());
        return Err(Problem::parameter("timeout", reason));
    }
    Ok(timeout)
}

fn parse_staleness(text: &str) -> Result<Duration, Problem> {
    let staleness = parse_duration(text).map_err(|reason| Problem::parameter("max_staleness", reason))?;
    if staleness < MAX_STALENESS_MIN {
        return Err(Problem::parameter("max_staleness", "must be at least 1ms"));
    }
    Ok(staleness)
}

fn parse_ack(text: &str) -> Result<Ack, Problem> {
    match text {
        "majority" => Ok(Ack::Majority),
        "leader" => Ok(Ack::Leader),
        other => {
            let reason = format!("\"{}\" is not one of majority, leader", other.escape_debug());
            Err(Problem::parameter("ack", reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other parameters are left to the route.
    #[test]
    fn reads_parameters() {
        let params =
            Params::parse(Some("x=1&consistency=stale&timeout=250ms&redirect=true&ack=majority&&verbose"))
                .expect("all valid");
        assert_eq!(params.consistency, Some(Consistency::Stale));
        assert_eq!(params.timeout, Some(Duration::from_millis(250)));
        assert_eq!(params.redirect, Some(true));
        assert_eq!(params.ack, Some(Ack::Majority));
        assert!(params.verbose);
        assert_eq!(Params::parse(Some("ack=leader")).expect("valid").ack, Some(Ack::Leader));
        assert_eq!(
            Params::parse(Some("%74imeout=%35s")).expect("encoded").timeout,
            Some(Duration::from_secs(5))
        );
        assert_eq!(Params::parse(None).expect("none"), Params::default());
    }

    /// `max_staleness` implies a stale read and contradicts other levels; `min_revision` goes with all.
    #[test]
    fn freshness_of_a_read() {
        let of =
            |query: &str| Params::parse(Some(query)).and_then(|p| p.freshness(Consistency::Linearizable));
        let stale = Freshness::from(Consistency::Stale);
        let half = Some(Duration::from_millis(500));
        assert_eq!(of("").expect("the default"), Freshness::default());
        assert_eq!(of("consistency=stale").expect("stale"), stale);
        let bounded = Freshness { max_staleness: half, ..stale };
        assert_eq!(of("consistency=stale&max_staleness=500ms").expect("bounded"), bounded);
        assert_eq!(of("max_staleness=500ms").expect("implied"), bounded);
        let lease = Freshness { min_revision: Some(7), ..Consistency::Lease.into() };
        assert_eq!(of("min_revision=7&consistency=lease").expect("lease"), lease);
        for level in ["linearizable", "lease"] {
            let problem = of(&format!("consistency={level}&max_staleness=1s")).expect_err("never stale");
            assert!(problem.detail.contains("consistency=stale"), "{}", problem.detail);
        }
    }
}
