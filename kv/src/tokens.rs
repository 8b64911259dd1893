//! The access tokens and the users of a cluster: a part of its replicated state.
//!
//! Invariant: a name belongs to at most one token or user.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::access::{Token, TokenHash};
use crate::decode;
use crate::limits::TOKENS_MAX;
use crate::users::{UserChange, UserOutcome, Users};
use crate::version;

/// The answer to a command that creates or revokes a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenOutcome {
    Created,
    /// By a token or a user.
    NameTaken,
    /// There are [`TOKENS_MAX`] that have not expired.
    TooMany,
    Revoked,
    NotFound,
}

/// A copy shares the tokens and the users.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tokens {
    by_hash: BTreeMap<TokenHash, Arc<Token>>,
    by_name: BTreeMap<String, Arc<Token>>,
    users: Arc<Users>,
}

/// Without the users, which release 0.3.0 does not know. They are encoded separately.
impl Serialize for Tokens {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_hash.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Tokens {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let by_hash: BTreeMap<TokenHash, Token> = decode::map::<TOKENS_MAX, _, _>(deserializer)?;
        Ok(by_hash.into_values().collect())
    }
}

/// How many there are.
impl fmt::Display for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [tokens, users, roles] = self.counts().map(|count| (count, if count == 1 { "" } else { "s" }));
        write!(f, "{} token{}, {} user{}, {} role{}", tokens.0, tokens.1, users.0, users.1, roles.0, roles.1)
    }
}

impl FromIterator<Token> for Tokens {
    fn from_iter<I: IntoIterator<Item = Token>>(tokens: I) -> Self {
        let mut all = Self::default();
        tokens.into_iter().for_each(|token| all.insert(token));
        all
    }
}

impl Tokens {
    pub fn with_users(self, users: Users) -> Self {
        Self { users: users.into(), ..self }
    }

    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Whether there is no token, and never was a user or role.
    pub fn is_empty(&self) -> bool {
        self.by_hash.is_empty() && self.users.revision() == 0
    }

    /// Of the tokens, the users and the roles.
    pub fn counts(&self) -> [usize; 3] {
        [self.by_hash.len(), self.users.users().len(), self.users.roles().len()]
    }

    /// Returns a cluster version from which on all nodes can store these tokens, users and roles.
    pub fn version_needed(&self) -> u32 {
        let has_monitor = self.by_hash.values().any(|token| token.grants.monitor)
            || !self.users.monitoring_roles().is_empty();
        if has_monitor {
            version::MONITORS
        } else {
            version::USERS
        }
    }

    /// Whether the owner of a lease stands for a user.
    pub fn is_user(&self, owner: &str) -> bool {
        self.users().users().contains_key(owner)
            || (owner.starts_with(crate::users::HASHED_OWNER) && self.named(owner).is_none())
    }

    pub fn find(&self, hash: &TokenHash) -> Option<&Arc<Token>> {
        self.by_hash.get(hash)
    }

    pub fn named(&self, name: &str) -> Option<&Arc<Token>> {
        self.by_name.get(name)
    }

    /// In the order of their names.
    pub fn list(&self) -> Vec<Arc<Token>> {
        self.by_name.values().cloned().collect()
    }

    /// The tokens that `other` does not have, or has with another content.
    pub fn missing_in<'t>(&'t self, other: &'t Tokens) -> impl Iterator<Item = &'t Token> {
        self.by_hash
            .values()
            .filter(move |token| other.find(&token.hash) != Some(*token))
            .map(|token| &**token)
    }

    /// A token that expired before `now_ms` leaves its name, and if there are too many its place, to the new one.
    pub fn create(&mut self, token: &Token, now_ms: u64) -> TokenOutcome {
        let is_full = self.by_hash.len() >= TOKENS_MAX;
        let stays = |known: &Token| known.is_valid(now_ms) || !(is_full || known.name == token.name);
        self.by_hash.retain(|_, known| stays(known));
        self.by_name.retain(|_, known| stays(known));
        self.add(token)
    }

    /// Like [`Tokens::create`], but no token makes room.
    pub(crate) fn add(&mut self, token: &Token) -> TokenOutcome {
        let is_user = self.users.users().contains_key(&token.name);
        if is_user || self.named(&token.name).or(self.find(&token.hash)).is_some() {
            return TokenOutcome::NameTaken;
        }
        if self.by_hash.len() >= TOKENS_MAX {
            return TokenOutcome::TooMany;
        }
        self.insert(token.clone());
        TokenOutcome::Created
    }

    pub fn revoke(&mut self, name: &str) -> TokenOutcome {
        let Some(token) = self.by_name.remove(name) else { return TokenOutcome::NotFound };
        self.by_hash.remove(&token.hash);
        TokenOutcome::Revoked
    }

    pub fn change_users(&mut self, change: &UserChange) -> UserOutcome {
        match change {
            UserChange::AddUser { name, .. } if self.named(name).is_some() => UserOutcome::TokenExists,
            _ => Arc::make_mut(&mut self.users).apply(change),
        }
    }

    fn insert(&mut self, token: Token) {
        let token = Arc::new(token);
        self.by_name.insert(token.name.clone(), token.clone());
        self.by_hash.insert(token.hash, token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{token_hash, Grants};

    fn token(name: &str, expires_ms: Option<u64>) -> Token {
        Token { name: name.into(), hash: token_hash(name), grants: Grants::default(), expires_ms }
    }

    #[test]
    fn names_and_secrets_are_unique_until_they_expire() {
        let mut tokens = Tokens::default();
        let other_secret = |expires_ms| Token { hash: token_hash("other"), ..token("a", expires_ms) };
        assert_eq!(tokens.create(&token("a", Some(5)), 0), TokenOutcome::Created);
        assert_eq!(tokens.create(&other_secret(None), 4), TokenOutcome::NameTaken);
        assert_eq!(
            tokens.create(&Token { name: "b".into(), ..token("a", None) }, 4),
            TokenOutcome::NameTaken
        );
        assert_eq!(tokens.create(&other_secret(None), 5), TokenOutcome::Created);
        assert_eq!(tokens.find(&token_hash("a")), None);
        assert_eq!(tokens.find(&token_hash("other")).map(|token| token.expires_ms), Some(None));
    }

    #[test]
    fn expired_tokens_make_room_when_there_are_too_many() {
        let expires_ms = |i| if i % 2 == 0 { None } else { Some(5) };
        let mut tokens: Tokens = (0..TOKENS_MAX).map(|i| token(&i.to_string(), expires_ms(i))).collect();
        assert_eq!(tokens.create(&token("new", None), 4), TokenOutcome::TooMany);
        assert_eq!(tokens.list().len(), TOKENS_MAX);
        assert_eq!(tokens.create(&token("new", None), 5), TokenOutcome::Created);
        assert_eq!(tokens.list().len(), TOKENS_MAX / 2 + 1);
    }

    #[test]
    fn differences_are_found() {
        let (a, b, c) = (token("a", None), token("b", None), token("c", None));
        let before: Tokens = [a.clone(), b.clone()].into_iter().collect();
        let changed = Token { expires_ms: Some(1), ..b.clone() };
        let after: Tokens = [a, changed.clone(), c.clone()].into_iter().collect();
        let names = |found: Vec<&Token>| found.into_iter().cloned().collect::<Tokens>().list();
        assert_eq!(names(before.missing_in(&after).collect()), [Arc::new(b)]);
        assert_eq!(names(after.missing_in(&before).collect()), [Arc::new(changed), Arc::new(c)]);
    }
}
