//! The access tokens and the users of a cluster: a part of its replicated state.
//!
//! Invariant: a name belongs to at most one token or user. Replaced tokens keep their name, but expire earlier than their
//! successor. So the current token of a name is the one with the latest expiry.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::access::{Token, TokenHash};
use crate::decode;
use crate::limits::TOKENS_MAX;
use crate::users::{PasswordHash, UserChange, UserOutcome, Users};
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
    /// The current token of each name.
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
        let mut passwords = self.users.users().values().filter_map(|user| user.password.as_ref());
        let features = [
            (has_monitor, version::MONITORS),
            (self.replaced().next().is_some(), version::REPLACED_TOKENS),
            (passwords.any(PasswordHash::has_ended_sessions), version::SESSION_IDS),
        ];
        features
            .into_iter()
            .filter(|(is_used, _)| *is_used)
            .map(|(_, version)| version)
            .max()
            .unwrap_or(version::USERS)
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

    /// Returns the tokens whose names now belong to newer ones. They may have expired.
    pub fn replaced(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.by_hash
            .values()
            .filter(|token| self.named(&token.name).is_some_and(|current| current.hash != token.hash))
    }

    /// Returns the current tokens, in the order of their names.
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

    /// Gives the name of an existing token to a new one. The earlier tokens of that name stay valid for at most `overlap_ms`.
    ///
    /// A retry after a lost response therefore does not end the token that is still in use.
    pub fn replace(&mut self, token: &Token, now_ms: u64, overlap_ms: u64) -> TokenOutcome {
        if self.named(&token.name).is_none() {
            return TokenOutcome::NotFound;
        }
        if self.find(&token.hash).is_some() {
            return TokenOutcome::NameTaken;
        }
        let end_ms = now_ms.saturating_add(overlap_ms).min(token.end_ms().saturating_sub(1));
        let (earlier, mut all): (Vec<_>, Vec<_>) =
            self.by_hash.values().cloned().partition(|known| known.name == token.name);
        let shortened = earlier
            .iter()
            .map(|old| Token { expires_ms: Some(old.end_ms().min(end_ms)), ..Token::clone(old) });
        // A token without any overlap is removed, because a node whose clock is behind would still accept it.
        all.extend(shortened.filter(|old| old.is_valid(now_ms)).map(Arc::new));
        if all.len() >= TOKENS_MAX {
            return TokenOutcome::TooMany;
        }
        self.by_hash = all.into_iter().map(|known| (known.hash, known)).collect();
        self.by_name.remove(&token.name);
        self.insert(token.clone());
        TokenOutcome::Created
    }

    /// Adds one of [`Tokens::replaced`] of another cluster, after the token that has replaced it.
    pub(crate) fn add_replaced(&mut self, token: &Token) -> TokenOutcome {
        match self.named(&token.name) {
            None => TokenOutcome::NotFound,
            Some(current) if current.end_ms() <= token.end_ms() || self.find(&token.hash).is_some() => {
                TokenOutcome::NameTaken
            }
            Some(_) if self.by_hash.len() >= TOKENS_MAX => TokenOutcome::TooMany,
            Some(_) => {
                self.insert(token.clone());
                TokenOutcome::Created
            }
        }
    }

    /// Also revokes the tokens that this one has replaced.
    pub fn revoke(&mut self, name: &str) -> TokenOutcome {
        if self.by_name.remove(name).is_none() {
            return TokenOutcome::NotFound;
        }
        self.by_hash.retain(|_, known| known.name != name);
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
        if self.named(&token.name).is_none_or(|other| other.end_ms() < token.end_ms()) {
            self.by_name.insert(token.name.clone(), token.clone());
        }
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

    #[test]
    fn a_replaced_token_stays_valid_for_its_overlap_and_ends_with_its_name() {
        let with_secret =
            |secret: &str, expires_ms| Token { hash: token_hash(secret), ..token("app", expires_ms) };
        let ends = |tokens: &Tokens| {
            ["1", "2", "3"].map(|secret| tokens.find(&token_hash(secret)).map(|found| found.end_ms()))
        };
        let mut tokens = Tokens::default();
        assert_eq!(tokens.replace(&with_secret("1", None), 0, 0), TokenOutcome::NotFound);
        tokens.create(&with_secret("1", None), 0);
        assert_eq!(tokens.replace(&with_secret("2", None), 100, 50), TokenOutcome::Created);
        assert_eq!(tokens.replace(&with_secret("3", Some(160)), 120, 50), TokenOutcome::Created);
        assert_eq!(ends(&tokens), [Some(150), Some(159), Some(160)]);
        assert_eq!(tokens.list(), [with_secret("3", Some(160)).into()]);
        assert_eq!(tokens.version_needed(), version::REPLACED_TOKENS);

        let stored: Tokens =
            postcard::from_bytes(&postcard::to_vec(&tokens).expect("encode")).expect("decode");
        let mut saved = Tokens::default();
        crate::credentials::Credential::all(&tokens)
            .for_each(|record| record.add_to(&mut saved).expect("valid"));
        assert_eq!([&stored, &saved], [&tokens; 2]);

        saved.replace(&with_secret("4", None), 130, 0);
        tokens.revoke("app");
        assert_eq!([ends(&saved), ends(&tokens)], [[None; 3]; 2]);
    }
}
