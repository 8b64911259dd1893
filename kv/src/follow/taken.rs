//! The tokens, users and roles that a following cluster has taken from its source, and the changes that keep them equal.
//!
//! Invariant: all users and roles are the source's. A token that was created in this cluster is never changed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::access::{Token, TokenHash};
use crate::decode;
use crate::tokens::{TokenOutcome, Tokens};
use crate::users::{UserChange, UserOutcome};

/// In one log entry. A change has at most 17 KiB.
pub const CREDENTIAL_CHANGES_MAX: usize = 128;
const MISSING_LINES_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TakenCredentials {
    /// An etcd hands out no passwords, so they are set in this cluster.
    pub has_passwords: bool,
    /// Rises with each command that concerns them.
    pub sequence: u64,
    pub tokens: BTreeSet<TokenHash>,
    pub report: CredentialReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CredentialReport {
    /// Whether all of them were taken at least once.
    pub is_complete: bool,
    /// What keeps clients of the source from working here, a sentence for each reason.
    #[serde(deserialize_with = "decode::list::<MISSING_LINES_MAX, _, _>")]
    pub missing: Vec<String>,
    /// Why the changes of the source do not arrive.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialChange {
    CreateToken(Token),
    RevokeToken {
        name: String,
    },
    Users(UserChange),
    /// Adds a token that another one has replaced, and that may still be valid.
    AddReplacedToken(Token),
}

impl CredentialChange {
    /// Returns whether it could be made.
    pub fn apply(&self, tokens: &mut Tokens) -> bool {
        match self {
            CredentialChange::CreateToken(token) => tokens.add(token) == TokenOutcome::Created,
            CredentialChange::AddReplacedToken(token) => tokens.add_replaced(token) == TokenOutcome::Created,
            CredentialChange::RevokeToken { name } => tokens.revoke(name) == TokenOutcome::Revoked,
            CredentialChange::Users(change) => tokens.change_users(change) == UserOutcome::Done,
        }
    }

    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            CredentialChange::CreateToken(token) | CredentialChange::AddReplacedToken(token) => {
                token.payload_bytes()
            }
            CredentialChange::RevokeToken { name } => name.len(),
            CredentialChange::Users(change) => change.payload_bytes(),
        }
    }
}

impl TakenCredentials {
    /// Skips a change that a token which was created here meanwhile makes impossible. The next plan names it.
    pub fn apply(&mut self, changes: &[CredentialChange], tokens: &mut Tokens) {
        for change in changes {
            if let (true, CredentialChange::CreateToken(token) | CredentialChange::AddReplacedToken(token)) =
                (change.apply(tokens), change)
            {
                self.tokens.insert(token.hash);
            }
        }
        self.tokens.retain(|hash| tokens.find(hash).is_some());
    }
}
