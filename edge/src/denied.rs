//! Defines why a caller is refused. Each port words the reason as its clients expect.

use vaultdb_kv::ReadError;

use crate::rate_limits::RateExceeded;

#[derive(Debug)]
pub enum Denied {
    NoToken,
    /// The token is unknown, was revoked or has expired.
    InvalidToken,
    /// The token was valid when the request began.
    TokenEnded,
    /// In etcd mode, a user or role has changed since the revision that the JWT names.
    OutdatedJwt,
    /// The JWT is too large. Renewing it would not help, so its holder gets this sentence, which names the limit.
    OversizedJwt(String),
    /// The request has no token, and its certificate stands for nobody. The sentence names the fix.
    Certificate(String),
    /// It is unknown whether the token is valid, so the request may be repeated.
    Unchecked(ReadError),
    RateExceeded(RateExceeded),
    /// The caller lacks the grant with this name.
    NoGrant(String),
}
