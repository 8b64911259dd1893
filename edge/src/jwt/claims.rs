//! Decides whom the claims of a JWT name, and for how long.

use std::sync::Arc;

use serde_json::{Map, Value};
use vaultdb_kv::users::USER_NAME_BYTES_MAX;

pub const JWT_BYTES_MAX: usize = 8 << 10;
/// A new token is used at once, and the issuer's clock may be ahead. An expiry gets no such time.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The service whose tokens a native cluster accepts.
#[derive(Debug, Clone)]
pub struct Issuer {
    /// The claim `iss` must equal this.
    pub name: String,
    /// The claim `aud` must contain this.
    pub audience: String,
    /// This claim has the name of the user.
    pub user_claim: String,
}

#[derive(Debug, Clone)]
pub(super) enum Rules {
    Native(Issuer),
    /// etcd needs the claims `username` and `revision`. It checks the times only if there are any.
    Etcd,
}

/// The texts repeat nothing that a stranger has sent, so the log can count their repetitions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it has more than {JWT_BYTES_MAX} bytes")]
    Oversized,
    #[error("it is malformed, or needs an unsupported algorithm or extension")]
    Malformed,
    #[error("no known key has signed it")]
    UnknownKey,
    #[error("its issuer is not jwt_issuer")]
    Issuer,
    #[error("its audience is not jwt_audience")]
    Audience,
    #[error("its claim {0} is missing or invalid")]
    Claim(String),
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet")]
    Early,
    #[error("it is for {0:?}, who is not a user")]
    UnknownUser(Arc<str>),
}

/// What counts of a token. The times are Unix times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) user: Arc<str>,
    /// In etcd mode, this is the revision of the users and roles for which the token holds.
    pub(super) revision: Option<u64>,
    begins_ms: u64,
    expires_ms: u64,
}

impl Claims {
    /// The signature must be valid. The result does not depend on the time, so it can be cached.
    pub(super) fn read(all: &Map<String, Value>, rules: &Rules) -> Result<Self, Refusal> {
        let invalid = |name: &str| Refusal::Claim(name.into());
        let number =
            |name| all.get(name).map(|value| value.as_f64().ok_or_else(|| invalid(name))).transpose();
        // The cast saturates.
        let time_ms = |name| Ok(number(name)?.map(|seconds| (seconds * 1_000.0) as u64));
        let user = |name: &str| {
            let user = all.get(name).and_then(Value::as_str).filter(|user| user.len() <= USER_NAME_BYTES_MAX);
            user.map(Arc::from).ok_or_else(|| invalid(name))
        };
        let begins_ms = time_ms("nbf")?.unwrap_or(0);
        match rules {
            Rules::Etcd => Ok(Self {
                user: user("username")?,
                revision: Some(number("revision")?.ok_or_else(|| invalid("revision"))? as u64),
                begins_ms,
                expires_ms: time_ms("exp")?.unwrap_or(u64::MAX),
            }),
            Rules::Native(issuer) => {
                issuer.check(all)?;
                Ok(Self {
                    user: user(&issuer.user_claim)?,
                    revision: None,
                    begins_ms: begins_ms.saturating_sub(CLOCK_SKEW_MS),
                    expires_ms: time_ms("exp")?.ok_or_else(|| invalid("exp"))?,
                })
            }
        }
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

impl Issuer {
    fn check(&self, claims: &Map<String, Value>) -> Result<(), Refusal> {
        if claims.get("iss").is_none_or(|name| *name != self.name) {
            return Err(Refusal::Issuer);
        }
        match claims.get("aud") {
            Some(Value::Array(several)) if several.iter().any(|one| *one == self.audience) => Ok(()),
            Some(one) if *one == self.audience => Ok(()),
            _ => Err(Refusal::Audience),
        }
    }
}
