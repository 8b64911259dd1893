//! Signs users in with JSON Web Tokens (JWTs) that other services have signed (ADR 55).
//!
//! 1. `key_file` reads the keys, `jwk` decodes those in JSON, and `key` gives each its one `algorithm`.
//! 2. `watched_file` keeps the keys of one issuer current.
//! 3. `token` splits a token, and `verifier` chooses its issuer and finds the key that has signed it.
//! 4. `claims` decides whom a token with a valid signature names, and for how long.
//!
//! Invariant: nothing in a token chooses the algorithm or adds a key, and no token appears in a log.

mod algorithm;
mod claims;
mod jwk;
mod key;
mod key_file;
mod refusal;
mod token;
mod verifier;
mod watched_file;

pub(crate) use token::has_jwt_form;
pub use token::JWT_BYTES_MAX;
pub use verifier::{EtcdKey, JwtVerifier};
