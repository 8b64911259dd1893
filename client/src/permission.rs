//! The permissions of roles, and their JSON: `{"rights":"read","prefix":"app/"}`.
//!
//! Invariant: every permission that the etcd port accepts has a [`Scope`] that leads back to the same bytes, so it can be revoked.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use vaultdb_kv::users::{self, Rights};
use vaultdb_kv::KeyBounds;

use crate::item::{decode_field, field};

/// In etcd's notation, the first of all keys, and the end of a range that has none.
const ZERO: &[u8] = &[0];

type Fields = BTreeMap<String, String>;

/// The keys of a permission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub enum Scope {
    Key(Bytes),
    /// A role shows a permission for all keys as the empty prefix. To grant one, use [`Scope::all`].
    Prefix(Bytes),
    /// `end` is exclusive.
    Range {
        start: Bytes,
        end: Option<Bytes>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    #[serde(with = "RightsJson")]
    pub rights: Rights,
    #[serde(flatten)]
    pub scope: Scope,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Rights", rename_all = "lowercase")]
enum RightsJson {
    Read,
    Write,
    ReadWrite,
}

impl Scope {
    /// Returns the scope of all keys.
    pub fn all() -> Self {
        Self::below(None)
    }

    /// Returns the scope from the first key to an optional, exclusive end.
    pub fn below(end: Option<Bytes>) -> Self {
        Scope::Range { start: Bytes::from_static(ZERO), end }
    }

    /// Returns the key, the prefix or the start.
    #[doc(hidden)]
    pub fn beginning(&self) -> &[u8] {
        let (Scope::Key(beginning) | Scope::Prefix(beginning) | Scope::Range { start: beginning, .. }) = self;
        beginning
    }

    /// The key and the end, in etcd's notation.
    #[doc(hidden)]
    pub fn stored(&self) -> (Vec<u8>, Vec<u8>) {
        let (start, end) = match self {
            Scope::Key(key) => return (key.to_vec(), Vec::new()),
            Scope::Prefix(prefix) => (prefix, KeyBounds::prefix(prefix).upper),
            Scope::Range { start, end } => (start, end.as_deref().map(<[u8]>::to_vec)),
        };
        (ZERO.max(&start[..]).to_vec(), end.unwrap_or_else(|| ZERO.to_vec()))
    }
}

impl From<&users::Permission> for Permission {
    fn from(users::Permission { key, end, rights }: &users::Permission) -> Self {
        let [start, last] = [key, end].map(|bytes| Bytes::copy_from_slice(bytes));
        let scope = match &end[..] {
            [] => Scope::Key(start),
            ZERO if key == ZERO => Scope::Prefix(Bytes::new()),
            ZERO => Scope::Range { start, end: None },
            _ if KeyBounds::prefix(key).upper.as_ref() == Some(end) => Scope::Prefix(start),
            _ => Scope::Range { start, end: Some(last) },
        };
        Self { rights: *rights, scope }
    }
}

impl From<Scope> for Fields {
    fn from(scope: Scope) -> Self {
        let fields = match scope {
            Scope::Key(key) => vec![("key", key)],
            Scope::Prefix(prefix) => vec![("prefix", prefix)],
            Scope::Range { start, end: None } => vec![("start", start)],
            Scope::Range { start, end: Some(end) } => vec![("start", start), ("end", end)],
        };
        let encoded = fields.iter().map(|(name, bytes)| field(name, bytes));
        encoded.map(|(name, text)| (name.into(), text.into())).collect()
    }
}

/// No field is ignored: a misspelt `end` would grant all keys from `start` on.
impl TryFrom<Fields> for Scope {
    type Error = String;

    fn try_from(mut fields: Fields) -> Result<Self, String> {
        let mut take =
            |name: &str| decode_field(name, fields.remove(name), fields.remove(&format!("{name}_base64")));
        let given = (take("key")?, take("prefix")?, take("start")?, take("end")?);
        if let Some(name) = fields.keys().next() {
            return Err(format!("unknown field {name:?}"));
        }
        match given {
            (Some(key), None, None, None) if key.is_empty() => Err("the key is empty".into()),
            (Some(key), None, None, None) => Ok(Scope::Key(key)),
            (None, Some(prefix), None, None) => Ok(Scope::Prefix(prefix)),
            (None, None, Some(start), Some(end)) if &end[..] <= ZERO.max(&start[..]) => {
                Err("the range has no keys: its end must be above its start".into())
            }
            (None, None, Some(start), end) => Ok(Scope::Range { start, end }),
            _ => Err("give a key, a prefix, or a start with an optional end".into()),
        }
    }
}
