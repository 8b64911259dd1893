//! The token with which a new node joins a secure cluster.

use std::fmt;
use std::str::FromStr;

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};

use crate::access::TOKEN_PREFIX;
use crate::bad_input::BadInput;
use crate::text::token;

const JOIN_TOKEN_PREFIX: &str = "vdbj_";

/// What a new node is started with: how it recognises the cluster, and how the cluster recognises it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the public key of the cluster's certificate authority.
    pub authority_pin: [u8; 32],
    /// The text of a token with the grant `join`.
    pub token: String,
}

/// Never shows the token.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = self.token.strip_prefix(TOKEN_PREFIX).unwrap_or(&self.token);
        write!(f, "{JOIN_TOKEN_PREFIX}{}.{secret}", BASE64_URL_SAFE_NO_PAD.encode(self.authority_pin))
    }
}

impl FromStr for JoinToken {
    type Err = BadInput;

    fn from_str(text: &str) -> Result<Self, BadInput> {
        let parse = || {
            let (pin, secret) = token(text).ok()?.strip_prefix(JOIN_TOKEN_PREFIX)?.split_once('.')?;
            let authority_pin = BASE64_URL_SAFE_NO_PAD.decode(pin).ok()?.try_into().ok()?;
            Some(JoinToken { authority_pin, token: format!("{TOKEN_PREFIX}{secret}") })
        };
        let reason = "it is not complete: `vaultdb token create --join` prints one that begins with vdbj_";
        parse().ok_or(BadInput::Parameter { name: "the join token", reason: reason.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::token_text;

    #[test]
    fn join_tokens_keep_their_parts() {
        let token = JoinToken { authority_pin: [7; 32], token: token_text(&[9; 32]) };
        assert_eq!(token.to_string().parse(), Ok(token.clone()));
        for bad in ["", "vdbj_", &token.token, &token.to_string()[..40]] {
            assert!(bad.parse::<JoinToken>().is_err(), "{bad}");
        }
    }
}
