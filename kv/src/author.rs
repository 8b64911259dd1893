//! Identifies who has asked for a write. The log carries the author, so rights are decided by the state to which the write is applied (ADR
//! 51), and the history can name the author of each revision (ADR 53).
//!
//! Invariant: no write takes effect after the entry that took the right to it away.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::{Principal, TokenHash};
use crate::lease::Lease;
use crate::member::NodeMode;
use crate::tokens::Tokens;

/// Names are cut to this length, because a certificate can have a name of any length.
const NAME_CHARS_MAX: usize = 256;

/// The encoding is positional: add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// See [`Principal::Anyone`]. It has a name if it has shown a certificate.
    Anyone(Option<AuthorName>),
    Token(TokenHash),
    User {
        name: String,
        /// The revision of the users at which the port has checked the request.
        checked_at: u64,
        /// This is set if the user's node runs in etcd mode, where leases have no owners.
        replaces_etcd: bool,
    },
    /// Only the port decides its rights.
    Admitted(AuthorName),
}

impl Author {
    /// `certificate` returns the common name of the certificate that the client has shown.
    pub fn of(principal: &Principal, certificate: impl FnOnce() -> Option<Arc<str>>, mode: NodeMode) -> Self {
        match principal {
            Principal::Anyone => {
                Self::Anyone(certificate().map(|name| AuthorName::new(&format!("certificate {name}"))))
            }
            Principal::Token(token) => Self::Token(token.hash),
            Principal::User(account) => Self::User {
                name: account.user.name.clone(),
                checked_at: account.revision(),
                replaces_etcd: mode.is_etcd(),
            },
            Principal::Certificate(..) | Principal::Admin | Principal::Node(_) | Principal::NewNode => {
                Self::Admitted(AuthorName::new(&principal.to_string()))
            }
        }
    }

    /// Returns whether its rights are checked again when the write is applied.
    pub fn is_checked(&self) -> bool {
        !matches!(self, Self::Admitted(_))
    }

    /// Returns the mode whose rules decide its rights.
    pub fn mode(&self) -> NodeMode {
        match self {
            Self::Anyone(_) | Self::User { replaces_etcd: true, .. } => NodeMode::Etcd,
            _ => NodeMode::Native,
        }
    }

    pub fn name(&self, tokens: &Tokens) -> Option<AuthorName> {
        match self {
            Self::Anyone(name) => name.clone(),
            Self::Token(hash) => {
                tokens.find(hash).map(|token| AuthorName::new(&format!("token {}", token.name)))
            }
            Self::User { name, .. } => Some(AuthorName::new(&format!("user {name}"))),
            Self::Admitted(name) => Some(name.clone()),
        }
    }
}

/// An author as the history shows it. The first word is its kind, as in `user ada`, so no name can pass for one of another kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorName(Arc<str>);

impl AuthorName {
    fn new(text: &str) -> Self {
        let end = text.char_indices().nth(NAME_CHARS_MAX).map_or(text.len(), |(at, _)| at);
        Self(text[..end].into())
    }

    /// The leader deletes the keys of a lease that has expired, and the rest of a large one that has begun to end for any reason.
    pub fn of_lease(lease: &Lease) -> Self {
        let cause = if lease.is_ending() { "end" } else { "expiry" };
        Self::new(&format!("{cause} of lease {}", lease.terms.id))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether `wanted` is its kind, its name, or both.
    pub fn matches(&self, wanted: &str) -> bool {
        *self.0 == *wanted
            || self.0.split_once(' ').is_some_and(|(kind, name)| kind == wanted || name == wanted)
    }
}
