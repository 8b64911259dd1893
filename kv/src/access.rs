//! Access tokens, what requests need, and whether their sender has it.
//!
//! Invariant: a token's secret exists only in the response that creates it. Everything stored has its hash.

use std::fmt;
use std::sync::Arc;

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
use serde::de::Error;
use serde::{Deserialize, Serialize};

use crate::bad_input::BadInput;
use crate::decode;
use crate::key::Key;
use crate::key_set::{successor, KeyBounds, KeySet};
use crate::limits::{GRANT_PREFIXES_MAX, GRANT_PREFIX_BYTES_MAX};
use crate::member::{check_node_name, decode_node_name, NodeId};
use crate::sha256::Sha256;
use crate::users::{Account, Rights};

/// Every token begins with this prefix, so that people and scanners recognise one that has leaked.
pub(crate) const TOKEN_PREFIX: &str = "vdb_";

pub type TokenHash = [u8; 32];

/// An access token, as the replicated state has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The name has the form of a node name.
    #[serde(deserialize_with = "decode_node_name")]
    pub name: String,
    /// The SHA-256 of the text that clients send.
    pub hash: TokenHash,
    #[serde(serialize_with = "encode_grants", deserialize_with = "decode_grants")]
    pub grants: Grants,
    /// The Unix time of the expiry, or `None` if the token never expires.
    pub expires_ms: Option<u64>,
}

impl Token {
    pub fn is_valid(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
    }

    /// Returns the Unix time from which it is not valid.
    pub(crate) fn end_ms(&self) -> u64 {
        self.expires_ms.unwrap_or(u64::MAX)
    }

    /// Checks what a node requires of a token that it receives from another one.
    ///
    /// # Errors
    /// [`BadInput::NodeName`], [`BadInput::Parameter`].
    pub fn check(&self) -> Result<(), BadInput> {
        check_node_name(&self.name)?;
        check_prefixes("read", &self.grants.read)?;
        check_prefixes("write", &self.grants.write)
    }

    pub fn payload_bytes(&self) -> usize {
        let prefixes = self.grants.read.iter().chain(&self.grants.write);
        self.name.len() + self.hash.len() + prefixes.map(String::len).sum::<usize>()
    }
}

/// What a token allows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Grants {
    /// The prefixes of the keys that may be read. The empty prefix covers all keys.
    #[serde(deserialize_with = "decode_prefixes")]
    pub read: Vec<String>,
    /// The prefixes of the keys that may be written and read.
    #[serde(deserialize_with = "decode_prefixes")]
    pub write: Vec<String>,
    /// This allows reading metrics and the cluster view, without the names of keys. It needs the cluster version
    /// [`MONITORS`](crate::version::MONITORS).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub monitor: bool,
    /// This allows access to members, leadership, backups, metrics, events and faults.
    pub operator: bool,
    /// This allows everything, including the management of tokens.
    pub admin: bool,
    /// This allows adding one's own node to the cluster.
    pub join: bool,
}

const OPERATOR_BIT: u8 = 1;
const MONITOR_BIT: u8 = 2;

/// The positional encoding of [`Grants`].
#[derive(Serialize, Deserialize)]
struct StoredGrants {
    #[serde(deserialize_with = "decode_prefixes")]
    read: Vec<String>,
    #[serde(deserialize_with = "decode_prefixes")]
    write: Vec<String>,
    /// Two grants share this byte, because a further field would change the encoding of every stored token.
    cluster_bits: u8,
    admin: bool,
    join: bool,
}

fn encode_grants<S: serde::Serializer>(grants: &Grants, serializer: S) -> Result<S::Ok, S::Error> {
    let Grants { read, write, monitor, operator, admin, join } = grants.clone();
    let cluster_bits = u8::from(operator) * OPERATOR_BIT + u8::from(monitor) * MONITOR_BIT;
    StoredGrants { read, write, cluster_bits, admin, join }.serialize(serializer)
}

fn decode_grants<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Grants, D::Error> {
    let StoredGrants { read, write, cluster_bits, admin, join } = StoredGrants::deserialize(deserializer)?;
    if cluster_bits > OPERATOR_BIT + MONITOR_BIT {
        return Err(D::Error::custom("the token has an unknown grant"));
    }
    let monitor = cluster_bits & MONITOR_BIT != 0;
    let operator = cluster_bits & OPERATOR_BIT != 0;
    Ok(Grants { read, write, monitor, operator, admin, join })
}

fn decode_prefixes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let prefixes: Vec<String> = decode::list::<GRANT_PREFIXES_MAX, _, _>(deserializer)?;
    check_prefixes("prefixes", &prefixes).map(|()| prefixes).map_err(D::Error::custom)
}

fn check_prefixes(name: &'static str, prefixes: &[String]) -> Result<(), BadInput> {
    let count = prefixes.len();
    let bytes = prefixes.iter().map(String::len).sum::<usize>();
    if count <= GRANT_PREFIXES_MAX && bytes <= GRANT_PREFIX_BYTES_MAX {
        return Ok(());
    }
    let limits = format!("the limits are {GRANT_PREFIXES_MAX} and {GRANT_PREFIX_BYTES_MAX}");
    Err(BadInput::Parameter { name, reason: format!("{count} prefixes of {bytes} bytes, {limits}") })
}

/// What a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need<'a> {
    /// Any valid token meets this need.
    Identity,
    ReadKey(&'a Key),
    ReadRange(&'a KeyBounds),
    WriteKey(&'a Key),
    WriteRange(&'a KeyBounds),
    /// Any grant to write meets this need.
    NewLease,
    /// The request renews or revokes a lease of this owner.
    LeaseOf(Option<&'a str>),
    /// The request reads metrics or the cluster view.
    Monitor,
    Operator,
    Admin,
    Join,
    /// The request reads the cluster secret. Nodes with credentials already know it, and whoever steals a credential must not learn it.
    ClusterSecret,
    Compact,
    /// The request reads the leases of all owners.
    ListLeases,
}

impl<'a> Need<'a> {
    pub fn read(keys: &'a KeySet) -> Self {
        match keys {
            KeySet::One(key) => Need::ReadKey(key),
            KeySet::Range(bounds) => Need::ReadRange(bounds),
        }
    }

    pub fn write(keys: &'a KeySet) -> Self {
        match keys {
            KeySet::One(key) => Need::WriteKey(key),
            KeySet::Range(bounds) => Need::WriteRange(bounds),
        }
    }
}

/// Completes the sentence "the token has no grant for …".
impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Need::Identity => f.write_str("anything"),
            Need::ReadKey(key) => write!(f, "reading the key \"{}\"", key.as_bytes().escape_ascii()),
            Need::ReadRange(bounds) => write!(f, "reading {bounds}"),
            Need::WriteRange(bounds) => write!(f, "writing {bounds}"),
            Need::WriteKey(key) => write!(f, "writing the key \"{}\"", key.as_bytes().escape_ascii()),
            Need::NewLease => f.write_str("writing any key, which a lease requires"),
            Need::LeaseOf(_) => f.write_str("the leases of other tokens (admin)"),
            Need::Monitor => f.write_str("watching the cluster (monitor)"),
            Need::Operator | Need::Compact | Need::ListLeases => {
                f.write_str("operating the cluster (operator)")
            }
            Need::Admin => f.write_str("managing tokens, users and settings (admin)"),
            Need::Join | Need::ClusterSecret => f.write_str("joining the cluster (join)"),
        }
    }
}

/// The words with which a command or a request says that it means a doubtful grant.
#[derive(Debug, Clone, Copy)]
pub struct GrantWords {
    /// This word grants all keys.
    pub all: &'static str,
    /// This word makes a `*` an ordinary character.
    pub literal: &'static str,
}

impl GrantWords {
    /// Refuses an empty prefix, which is often an unset variable, and a prefix that looks like a pattern.
    ///
    /// # Errors
    /// The text names the word that resolves the doubt.
    pub fn check(self, prefix: &[u8], is_literal: bool) -> Result<(), String> {
        let Self { all, literal } = self;
        if prefix.is_empty() {
            return Err(format!("it is empty; for all keys, give {all}"));
        }
        if is_literal || !prefix.contains(&b'*') {
            return Ok(());
        }
        Err(format!(
            "{:?} is not a pattern, so its * matches only a *; give a prefix such as app/, or {all} for all keys, \
             or {literal} if you mean that character",
            String::from_utf8_lossy(prefix)
        ))
    }
}

impl Grants {
    pub fn allow(&self, need: &Need<'_>) -> bool {
        let reads = || self.read.iter().chain(&self.write).map(String::as_bytes);
        self.admin
            || match need {
                Need::Identity => true,
                Need::ReadKey(key) => reads().any(|prefix| key.as_bytes().starts_with(prefix)),
                Need::ReadRange(bounds) => reads().any(|prefix| covers(prefix, bounds)),
                Need::WriteKey(key) => {
                    self.write.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()))
                }
                Need::WriteRange(bounds) => self.write.iter().any(|prefix| covers(prefix.as_bytes(), bounds)),
                Need::Monitor => self.monitor || self.operator,
                Need::Operator | Need::Compact | Need::ListLeases => self.operator,
                Need::NewLease => !self.write.is_empty(),
                Need::Admin | Need::LeaseOf(_) => false,
                Need::Join | Need::ClusterSecret => self.join,
            }
    }
}

/// Returns whether all keys within the bounds have the prefix.
fn covers(prefix: &[u8], bounds: &KeyBounds) -> bool {
    bounds.lower.starts_with(prefix)
        && successor(prefix).is_none_or(|end| bounds.upper.as_ref().is_some_and(|upper| *upper <= end))
}

/// What the client certificates of the operator's authorities may do. Each allows more than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientCertGrants {
    /// A certificate may do what the user with its common name may do.
    User,
    /// A certificate may use all keys, leases and compaction, whatever its name is.
    All,
    /// A certificate may also do what a token with [`Grants::operator`] may do.
    Operator,
    /// A certificate may do everything, as in an etcd without users.
    Admin,
}

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    Token(Arc<Token>),
    User(Arc<Account>),
    /// The holder of a client certificate with this common name, who is none of the users.
    Certificate(Arc<str>, ClientCertGrants),
    /// Somebody who knows the cluster secret, and so controls the cluster.
    Admin,
    /// Another node of the cluster.
    Node(NodeId),
    /// A node that has no id yet.
    NewNode,
    /// Any client of a node in etcd mode, while authentication is disabled.
    Anyone,
}

impl Principal {
    pub fn name(&self) -> Option<&str> {
        match self {
            Principal::Token(token) => Some(&token.name),
            Principal::User(account) => Some(&account.user.name),
            Principal::Certificate(name, _) => Some(name),
            Principal::Admin | Principal::Node(_) | Principal::NewNode | Principal::Anyone => None,
        }
    }

    /// Returns the owner of the leases that it creates. Only those who may use all leases have none.
    pub fn lease_owner(&self) -> Option<String> {
        match self {
            Principal::Token(token) => Some(token.name.clone()),
            Principal::User(account) => Some(account.user.lease_owner()),
            _ => None,
        }
    }

    /// Returns whether its access depends on the replicated state.
    pub fn can_be_revoked(&self) -> bool {
        matches!(self, Principal::Token(_) | Principal::User(_) | Principal::Anyone)
    }

    /// Returns whether it may continue what it was allowed to do as `before`.
    pub fn continues(&self, before: &Principal) -> bool {
        match (self, before) {
            (Principal::User(now), Principal::User(before)) => now.continues(before),
            // A token that is replaced only gets an earlier expiry.
            (Principal::Token(now), Principal::Token(before)) => {
                now.hash == before.hash && now.grants == before.grants
            }
            // A node learns the members after it has started.
            (Principal::Node(_), Principal::NewNode) | (Principal::Anyone, _) => true,
            _ => self == before,
        }
    }

    /// Returns a key that is equal for all who share a rate limit. Nodes have none.
    pub fn rate_key(&self) -> Option<TokenHash> {
        match self {
            Principal::Token(token) => Some(token.hash),
            Principal::User(_) | Principal::Certificate(..) => Some(token_hash(&self.to_string())),
            Principal::Admin => Some([0; 32]),
            Principal::Node(_) | Principal::NewNode | Principal::Anyone => None,
        }
    }

    /// Returns a range with this key in which it may write all keys; `None` if it may not write this one.
    pub(crate) fn writable_around(&self, key: &Key) -> Option<KeyBounds> {
        match self {
            _ if self.allows(&Need::LeaseOf(None)) => Some(KeyBounds::default()),
            Principal::Token(token) => {
                let mut prefixes = token.grants.write.iter().map(String::as_bytes);
                prefixes.find(|prefix| key.as_bytes().starts_with(prefix)).map(KeyBounds::prefix)
            }
            Principal::User(account) => account.writable_around(key),
            _ => None,
        }
    }

    /// Returns the ranges that its prefixes or permissions let it read or write, in ascending order. None is within another.
    pub fn granted(&self, rights: Rights) -> Vec<KeyBounds> {
        let mut ranges: Vec<_> = match self {
            Principal::Token(token) => {
                let prefixes =
                    token.grants.read.iter().filter(|_| rights == Rights::Read).chain(&token.grants.write);
                prefixes.map(|prefix| KeyBounds::prefix(prefix.as_bytes())).collect()
            }
            Principal::User(account) => return account.granted(rights).into_ranges().collect(),
            _ => Vec::new(),
        };
        // Neighbours are not merged, because a token needs one prefix that covers a whole range.
        ranges.sort_unstable_by(|a, b| a.lower.cmp(&b.lower));
        ranges.dedup_by(|later, earlier| earlier.contains(&later.lower));
        ranges
    }

    pub fn allows(&self, need: &Need<'_>) -> bool {
        match self {
            Principal::Token(token) => *need == Need::LeaseOf(Some(&token.name)) || token.grants.allow(need),
            Principal::User(account) => account.is_root() || roles_allow(account, need),
            Principal::Certificate(_, ClientCertGrants::User) => *need == Need::Identity,
            Principal::Certificate(_, grants) => match need {
                Need::ReadKey(_) | Need::ReadRange(_) | Need::WriteKey(_) | Need::WriteRange(_) => true,
                Need::Identity | Need::NewLease | Need::LeaseOf(_) | Need::ListLeases | Need::Compact => true,
                Need::Monitor | Need::Operator => *grants >= ClientCertGrants::Operator,
                Need::Admin | Need::Join | Need::ClusterSecret => *grants == ClientCertGrants::Admin,
            },
            Principal::Admin | Principal::Anyone => true,
            Principal::Node(_) => {
                matches!(
                    need,
                    Need::Identity
                        | Need::Monitor
                        | Need::Operator
                        | Need::Compact
                        | Need::ListLeases
                        | Need::Join
                )
            }
            Principal::NewNode => matches!(need, Need::Identity | Need::Join),
        }
    }
}

fn roles_allow(account: &Account, need: &Need<'_>) -> bool {
    match need {
        Need::Identity => true,
        Need::ReadKey(key) => account.has_key(Rights::Read, key),
        Need::WriteKey(key) => account.has_key(Rights::Write, key),
        Need::ReadRange(bounds) => account.has_range(Rights::Read, bounds),
        Need::WriteRange(bounds) => account.has_range(Rights::Write, bounds),
        // etcd's clients open sessions even if they only read.
        Need::NewLease => account.has_permissions(),
        Need::LeaseOf(owner) => *owner == Some(&account.user.lease_owner()),
        Need::Monitor => account.may_monitor(),
        Need::Operator
        | Need::Compact
        | Need::ListLeases
        | Need::Admin
        | Need::Join
        | Need::ClusterSecret => false,
    }
}

/// The audit log shows a principal in this form.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Principal::Token(token) => write!(f, "token {}", token.name),
            Principal::User(account) => write!(f, "user {}", account.user.name),
            Principal::Certificate(name, _) => write!(f, "certificate {name}"),
            Principal::Admin => f.write_str("admin"),
            Principal::Node(id) => write!(f, "node {id}"),
            Principal::NewNode => f.write_str("new node"),
            Principal::Anyone => f.write_str("anyone"),
        }
    }
}

/// Returns the text of a token with this secret.
pub fn token_text(secret: &[u8; 32]) -> String {
    format!("{TOKEN_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(secret))
}

pub fn token_hash(text: &str) -> TokenHash {
    Sha256::of(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::ListQuery;

    fn bounds(prefix: &'static str, start: &'static str, end: Option<&'static str>) -> KeyBounds {
        let query = ListQuery {
            prefix: prefix.into(),
            start: start.into(),
            end: end.map(Into::into),
            ..ListQuery::default()
        };
        query.bounds(None).expect("not empty")
    }

    #[test]
    fn grants_end_at_their_prefix() {
        let app = Grants { read: vec!["app/".into()], write: vec!["app/tmp/".into()], ..Grants::default() };
        let key = |name: &str| Key::new(name.to_owned()).expect("a valid key");
        let may = |need: Need<'_>| app.allow(&need);
        assert!(may(Need::ReadKey(&key("app/x"))) && may(Need::WriteKey(&key("app/tmp/x"))));
        assert!(!may(Need::ReadKey(&key("app"))) && !may(Need::ReadKey(&key("apq"))));
        assert!(!may(Need::WriteKey(&key("app/x"))));
        for (range, expected) in [
            (bounds("app/", "", None), true),
            (bounds("app/x", "", None), true),
            (bounds("", "app/a", Some("app/b")), true),
            (bounds("", "app/", Some("app0")), true),
            (bounds("", "app/", Some("app00")), false),
            (bounds("", "app/", None), false),
            (bounds("", "", None), false),
            (bounds("app", "", None), false),
        ] {
            assert_eq!(may(Need::ReadRange(&range)), expected, "{range:?}");
        }
        let all = Grants { read: vec![String::new()], ..Grants::default() };
        assert!(all.allow(&Need::ReadRange(&bounds("", "", None))));
        for need in [Need::Operator, Need::Admin, Need::Join] {
            assert!(!may(need) && !all.allow(&need), "{need}");
            assert!(Grants { admin: true, ..Grants::default() }.allow(&need), "{need}");
        }
        let operator = Grants { operator: true, ..Grants::default() };
        assert!(operator.allow(&Need::Operator) && !operator.allow(&Need::Admin));
        assert!(!operator.allow(&Need::ReadKey(&key("k"))));
    }

    #[test]
    fn nodes_have_no_access_to_keys_or_secrets() {
        let key = Key::new("k").expect("a valid key");
        for node in [Principal::NewNode, Principal::Node(1)] {
            assert!(node.allows(&Need::Join));
            for need in [Need::ReadKey(&key), Need::WriteKey(&key), Need::Admin, Need::ClusterSecret] {
                assert!(!node.allows(&need), "{node}: {need}");
            }
        }
        assert!(!Principal::NewNode.allows(&Need::Operator));
    }
}
