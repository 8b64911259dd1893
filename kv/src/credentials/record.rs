//! One token, user or role, without what only its own cluster needs. Backups have this encoding, so it must never change.
//!
//! Invariant: a record is added by the commands that clients use, so it passes the same checks and limits.

use std::collections::BTreeSet;
use std::iter::{from_fn, once};

use serde::{Deserialize, Serialize};

use crate::access::Token;
use crate::decode;
use crate::sha256::Sha256;
use crate::tokens::{TokenOutcome, Tokens};
use crate::users::{
    PasswordHash, Permission, Role, User, UserChange, UserOutcome, ROLE_PERMISSIONS_MAX, USER_ROLES_MAX,
};

/// A part ends with the record that makes it this large.
const PART_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    Token(Token),
    Role {
        name: String,
        #[serde(deserialize_with = "decode::list::<ROLE_PERMISSIONS_MAX, _, _>")]
        permissions: Vec<Permission>,
    },
    User {
        name: String,
        password: Option<PasswordHash>,
        #[serde(deserialize_with = "decode::list::<USER_ROLES_MAX, _, _>")]
        roles: BTreeSet<String>,
    },
    /// The role has the grant `monitor`. This record follows that of the role.
    Monitor {
        role: String,
    },
    /// A token that another one has replaced. This record follows that of the other token.
    ReplacedToken(Token),
}

impl Credential {
    /// Returns the roles, users and tokens, each in the order of their names. A record is copied only when its turn comes.
    pub fn all(tokens: &Tokens) -> impl Iterator<Item = Self> + use<> {
        let roles = Vec::from_iter(tokens.users().roles().values().cloned()).into_iter().flat_map(|role| {
            let Role { name, permissions, monitor, .. } = Role::clone(&role);
            let grant = monitor.then(|| Self::Monitor { role: name.clone() });
            once(Self::Role { name, permissions }).chain(grant)
        });
        let users = Vec::from_iter(tokens.users().users().values().cloned()).into_iter().map(|user| {
            let User { name, password, roles, .. } = User::clone(&user);
            Self::User { name, password, roles }
        });
        let current = tokens.list().into_iter().map(|token| Self::Token(Token::clone(&token)));
        let replaced = Vec::from_iter(tokens.replaced().cloned()).into_iter();
        roles
            .chain(users)
            .chain(current)
            .chain(replaced.map(|token| Self::ReplacedToken(Token::clone(&token))))
    }

    /// Adds the record to `tokens`. The roles of a user must have been added before.
    ///
    /// # Errors
    /// If it is invalid, or does not fit. `tokens` may then have a part of it.
    pub fn add_to(self, tokens: &mut Tokens) -> Result<(), String> {
        let mut change = |change: UserChange| {
            change.check().map_err(|bad| bad.to_string())?;
            match tokens.change_users(&change) {
                UserOutcome::Done => Ok(()),
                outcome => Err(format!("{:?} cannot be added: {outcome:?}", change.names())),
            }
        };
        match self {
            Self::Role { name, permissions } => {
                change(UserChange::AddRole { name: name.clone() })?;
                let grant = |permission| UserChange::GrantPermission { role: name.clone(), permission };
                permissions.into_iter().map(grant).try_for_each(change)
            }
            Self::User { name, password, roles } => {
                change(UserChange::AddUser { name: name.clone(), password })?;
                let grant = |role| UserChange::GrantRole { user: name.clone(), role };
                roles.into_iter().map(grant).try_for_each(change)
            }
            Self::Monitor { role } => change(UserChange::SetMonitor { role, is_granted: true }),
            Self::Token(token) => add_token(&token, |token| tokens.add(token)),
            Self::ReplacedToken(token) => add_token(&token, |token| tokens.add_replaced(token)),
        }
    }
}

fn add_token(token: &Token, add: impl FnOnce(&Token) -> TokenOutcome) -> Result<(), String> {
    token.check().map_err(|bad| bad.to_string())?;
    match add(token) {
        TokenOutcome::Created => Ok(()),
        outcome => Err(format!("the token {} cannot be added: {outcome:?}", token.name)),
    }
}

/// Encodes all records, in parts that are not empty.
pub fn encode_parts(tokens: &Tokens) -> impl Iterator<Item = Vec<u8>> + use<> {
    let mut records = Credential::all(tokens);
    from_fn(move || {
        let mut part = Vec::new();
        for record in records.by_ref() {
            postcard::serialize_with_flavor(&record, &mut part).expect("all lengths are known");
            if part.len() >= PART_BYTES {
                break;
            }
        }
        (!part.is_empty()).then_some(part)
    })
}

/// Adds the records of one part to `into`. The parts must come in their order.
///
/// # Errors
/// If a record is malformed, or [cannot be added](Credential::add_to).
pub fn decode_part(mut part: &[u8], into: &mut Tokens) -> Result<(), String> {
    while !part.is_empty() {
        let (record, rest) = postcard::take_from_bytes::<Credential>(part)
            .map_err(|_| "a token, user or role is malformed")?;
        part = rest;
        record.add_to(into)?;
    }
    Ok(())
}

/// Returns the first eight bytes of the SHA-256 of all records.
pub fn digest(tokens: &Tokens) -> u64 {
    let mut hash = Sha256::default();
    encode_parts(tokens).for_each(|part| hash.update(part));
    u64::from_be_bytes(*hash.digest().first_chunk().expect("there are 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{token_hash, Grants};
    use crate::users::Rights;

    fn token(name: &str, prefix: &str) -> Credential {
        let grants = Grants { write: vec![prefix.into()], ..Grants::default() };
        Credential::Token(Token { name: name.into(), hash: token_hash(name), grants, expires_ms: Some(1) })
    }

    fn role() -> Credential {
        let permission = Permission { key: b"a".into(), end: b"b".into(), rights: Rights::ReadWrite };
        Credential::Role { name: "r".into(), permissions: vec![permission] }
    }

    fn user(name: &str) -> Credential {
        let password = Some(PasswordHash("h".into()));
        Credential::User { name: name.into(), password, roles: ["r".into()].into() }
    }

    fn collected(records: &[Credential]) -> Result<Tokens, String> {
        let mut tokens = Tokens::default();
        records.iter().try_for_each(|record| record.clone().add_to(&mut tokens)).map(|()| tokens)
    }

    #[test]
    fn the_encoding_does_not_change() {
        let tokens = collected(&[role(), user("u"), token("t", "p")]).expect("valid");
        let expected: [&[u8]; 5] = [
            b"\x01\x01r\x01\x01a\x01b\x02",
            b"\x02\x01u\x01\x01h\x01\x01r",
            b"\x00\x01t",
            &token_hash("t"),
            b"\x00\x01\x01p\x00\x00\x00\x01\x01",
        ];
        assert_eq!(Vec::from_iter(encode_parts(&tokens)), [expected.concat()]);
    }

    #[test]
    fn the_grant_monitor_travels_with_its_token_and_its_role() {
        let monitor = |name: &str, operator| {
            let grants = Grants { monitor: true, operator, ..Grants::default() };
            Credential::Token(Token { name: name.into(), hash: token_hash(name), grants, expires_ms: None })
        };
        let of_role = Credential::Monitor { role: "r".into() };
        for (records, ending) in [
            (vec![monitor("t", false)], &b"\x00\x00\x02\x00\x00\x00"[..]),
            (vec![monitor("t", true)], b"\x00\x00\x03\x00\x00\x00"),
            (vec![role(), of_role], b"\x03\x01r"),
        ] {
            let part = Vec::from_iter(encode_parts(&collected(&records).expect("valid"))).concat();
            assert!(part.ends_with(ending), "{part:?}");
            let mut copy = Tokens::default();
            decode_part(&part, &mut copy).expect("valid");
            assert_eq!(Vec::from_iter(Credential::all(&copy)), records);
            assert_eq!(copy.version_needed(), crate::version::MONITORS);
        }
    }

    #[test]
    fn many_records_travel_in_parts() {
        let large = (100..200).map(|number| token(&number.to_string(), &"p".repeat(8_000)));
        let records = Vec::from_iter([role(), user("u")].into_iter().chain(large));
        let (tokens, mut copy) = (collected(&records).expect("valid"), Tokens::default());
        assert_eq!(encode_parts(&tokens).count(), 4);
        encode_parts(&tokens).for_each(|part| decode_part(&part, &mut copy).expect("valid"));
        assert!(Credential::all(&copy).eq(records) && digest(&copy) == digest(&tokens));
        copy.revoke("150");
        assert_ne!(digest(&copy), digest(&tokens));
    }

    #[test]
    fn what_no_cluster_could_have_is_refused() {
        for records in [
            &[user("u")][..],
            &[role(), role()],
            &[role(), user("")],
            &[role(), user("u"), token("u", "")],
            &[token("no name", "")],
        ] {
            assert!(collected(records).is_err(), "{records:?}");
        }
        assert!(decode_part(b"\x01\x01r\xff\xff\x03", &mut Tokens::default()).is_err());
    }
}
