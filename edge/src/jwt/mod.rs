//! Signs users in with JSON Web Tokens (JWTs) that another service has signed (ADR 55).
//!
//! 1. `key_file` reads the keys, and `key` gives each its one algorithm.
//! 2. `verifier` checks a token with the crate jsonwebtoken, for which `signatures` supplies the cryptography.
//! 3. `claims` decides whom a token with a valid signature names, and for how long.
//!
//! Invariant: nothing in a token chooses the algorithm or adds a key, and no token appears in a log.

mod claims;
mod key;
mod key_file;
mod signatures;
mod verifier;

pub use claims::{Issuer, JWT_BYTES_MAX};
pub(crate) use verifier::has_jwt_form;
pub use verifier::{EtcdKey, JwtVerifier};
