//! Decides whom the claims of a JWT name, and for how long.
//!
//! Invariant: no two issuers can name the same user.

use std::fmt;
use std::sync::Arc;

use serde_json::{Map, Value};
use vaultdb_config::JwtIssuer;
use vaultdb_kv::users::USER_NAME_BYTES_MAX;

use super::refusal::Refusal;
use super::token::Token;

/// A token may be used this long before its start, because it is used at once and the issuer's clock may be ahead. The expiry has no such
/// margin.
const CLOCK_SKEW_MS: u64 = 60_000;
/// This character stands between an issuer's label and its subject. No label contains it, and no user of the main issuer.
const LABEL_END: char = '#';
const EMAIL_CLAIM: &str = "email";

/// What the tokens of one issuer need besides its signature.
#[derive(Debug)]
pub(super) enum Rules {
    Native(JwtIssuer),
    Etcd,
}

/// The claims of a token that matter here. The times are Unix times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) user: Arc<str>,
    /// In etcd mode, this is the revision of the users and roles for which the token holds.
    pub(super) revision: Option<u64>,
    begins_ms: u64,
    expires_ms: u64,
}

impl Rules {
    /// Returns whether the token claims to be of this issuer.
    pub(super) fn apply_to(&self, token: &Token<'_>) -> bool {
        let Self::Native(issuer) = self else { return true };
        token.claims.get("iss").is_some_and(|claimed| issuer.names.iter().any(|name| claimed == name))
    }

    pub(super) fn match_audience(&self, token: &Token<'_>) -> bool {
        let Self::Native(issuer) = self else { return true };
        match token.claims.get("aud") {
            Some(Value::Array(several)) => several.iter().any(|one| *one == issuer.audience),
            one => one.is_some_and(|one| *one == issuer.audience),
        }
    }

    /// Reads the claims of a token that has the name, the audience and a key of this issuer. The result does not depend on the time, so it
    /// can be cached.
    pub(super) fn read(&self, token: &Token<'_>) -> Result<Claims, Refusal> {
        match self {
            Self::Etcd if token.names_algorithm_by_alias() => Err(Refusal::Malformed),
            Self::Etcd => Claims::of_etcd(&token.claims),
            Self::Native(_) if token.needs_extension() => Err(Refusal::Malformed),
            Self::Native(issuer) => Claims::of_native(&token.claims, issuer),
        }
    }
}

/// Names the issuer by its key file.
impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Native(issuer) => issuer.keys.display().fmt(f),
            Self::Etcd => f.write_str("--auth-token"),
        }
    }
}

impl Claims {
    fn of_native(all: &Map<String, Value>, issuer: &JwtIssuer) -> Result<Self, Refusal> {
        let subject = name(all, &issuer.user_claim)?;
        if issuer.user_claim == EMAIL_CLAIM && is_email_unverified(all) {
            return Err(Refusal::UnverifiedEmail);
        }
        let user = match &issuer.label {
            Some(label) => format!("{label}{LABEL_END}{subject}").into(),
            // The users of an issuer outlast its removal from the settings, so every label is reserved.
            None if subject.contains(LABEL_END) => return Err(Refusal::ForeignUser(subject.into())),
            None => subject.into(),
        };
        Ok(Self {
            user,
            revision: None,
            begins_ms: number(all, "nbf")?.map_or(0, to_ms).saturating_sub(CLOCK_SKEW_MS),
            expires_ms: number(all, "exp")?.map(to_ms).ok_or_else(|| invalid("exp"))?,
        })
    }

    /// Reads the claims as etcd does. It checks the times only if there are any, and from release 3.6 on it ignores `iat`.
    fn of_etcd(all: &Map<String, Value>) -> Result<Self, Refusal> {
        // etcd drops the fraction of a second.
        let time_ms = |claim| number(all, claim).map(|seconds| seconds.map(f64::trunc).map(to_ms));
        Ok(Self {
            user: name(all, "username")?.into(),
            revision: Some(number(all, "revision")?.ok_or_else(|| invalid("revision"))? as u64),
            begins_ms: time_ms("nbf")?.unwrap_or(0),
            expires_ms: time_ms("exp")?.unwrap_or(u64::MAX),
        })
    }

    pub(super) fn check_time(&self, now_ms: u64) -> Result<(), Refusal> {
        if now_ms >= self.expires_ms {
            Err(Refusal::Expired)
        } else if now_ms < self.begins_ms {
            Err(Refusal::Early)
        } else {
            Ok(())
        }
    }
}

/// Returns whether the holder may only have typed the address in (OpenID Connect Core, section 5.1). Some issuers write the mark as a string.
fn is_email_unverified(all: &Map<String, Value>) -> bool {
    all.get("email_verified").is_some_and(|mark| *mark != true && mark != "true")
}

fn name<'a>(all: &'a Map<String, Value>, claim: &str) -> Result<&'a str, Refusal> {
    let name = all.get(claim).and_then(Value::as_str);
    name.filter(|name| name.len() <= USER_NAME_BYTES_MAX).ok_or_else(|| invalid(claim))
}

fn number(all: &Map<String, Value>, claim: &str) -> Result<Option<f64>, Refusal> {
    all.get(claim).map(|value| value.as_f64().ok_or_else(|| invalid(claim))).transpose()
}

/// Converts seconds to milliseconds. The cast saturates.
fn to_ms(seconds: f64) -> u64 {
    (seconds * 1_000.0) as u64
}

fn invalid(claim: &str) -> Refusal {
    Refusal::Claim(claim.into())
}
