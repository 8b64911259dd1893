//! Transactions and their responses, in the JSON form of `POST /v1/txn`.

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use vaultdb_kv::transaction::Relation;
use vaultdb_kv::{LeaseId, Revision};

use crate::item::{field, Entry};

/// Runs `then` if all comparisons hold, or else `otherwise`, in one atomic step.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Txn {
    #[serde(rename = "if")]
    pub when: Vec<Compare>,
    pub then: Vec<Operation>,
    #[serde(rename = "else")]
    pub otherwise: Vec<Operation>,
}

/// What a comparison or an operation applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys(Object);

impl Keys {
    pub fn one(key: impl AsRef<[u8]>) -> Self {
        Self(Object::default().with_bytes("key", key.as_ref()))
    }

    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self(Object::default().with_bytes("prefix", prefix.as_ref()))
    }
}

/// A comparison must hold for each of its keys. If there is none, a value never matches, and numbers are compared with 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare(Object);

impl Compare {
    pub fn revision(keys: Keys, revision: Revision) -> Self {
        Self(keys.0.with("revision", revision))
    }

    pub fn created(keys: Keys, created: Revision) -> Self {
        Self(keys.0.with("created", created))
    }

    pub fn version(keys: Keys, version: u64) -> Self {
        Self(keys.0.with("version", version))
    }

    pub fn value(keys: Keys, value: impl AsRef<[u8]>) -> Self {
        Self(keys.0.with_bytes("value", value.as_ref()))
    }

    pub fn lease(keys: Keys, lease: Option<LeaseId>) -> Self {
        Self(keys.0.with("lease", lease.map_or("0".into(), |lease| lease.to_string())))
    }

    pub fn exists(keys: Keys, exists: bool) -> Self {
        Self(keys.0.with("exists", exists))
    }

    /// The default is [`Relation::Equal`].
    pub fn is(self, relation: Relation) -> Self {
        let sign = match relation {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Less => "<",
            Relation::Greater => ">",
        };
        Self(self.0.with("is", sign))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation(Object);

impl Operation {
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::named("set", Keys::one(key).0.with_bytes("value", value.as_ref()))
    }

    pub fn set_leased(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) -> Self {
        Self::named(
            "set",
            Keys::one(key).0.with_bytes("value", value.as_ref()).with("lease", lease.to_string()),
        )
    }

    /// A node refuses an empty prefix: see [`Operation::delete_all`].
    pub fn delete(keys: Keys) -> Self {
        Self::named("delete", keys.0)
    }

    pub fn delete_all() -> Self {
        Self::named("delete", Object::default().with("all", true))
    }

    pub fn get(keys: Keys) -> Self {
        Self::named("get", keys.0)
    }

    /// Like [`Operation::get`], but its result has only the count.
    pub fn count(keys: Keys) -> Self {
        Self::named("get", keys.0.with("limit", 0))
    }

    /// Adds to a counter. Its result has the sum.
    pub fn incr(key: impl AsRef<[u8]>, by: i64) -> Self {
        Self::named("incr", Keys::one(key).0.with("by", by))
    }

    fn named(name: &str, fields: Object) -> Self {
        Self(Object::default().with(name, fields.0))
    }
}

/// A JSON object of a request. The client does not check its fields, because the node does.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Object(Map<String, Value>);

impl Object {
    fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    fn with_bytes(self, name: &str, bytes: &[u8]) -> Self {
        // JSON writes a control character as six bytes, which could exceed the limit of a request.
        if bytes.iter().any(|byte| *byte < b' ' && !byte.is_ascii_whitespace()) {
            return self.with(&format!("{name}_base64"), STANDARD.encode(bytes));
        }
        let (name, text) = field(name, bytes);
        self.with(&name, text)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResponse {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The revision of the state after the transaction.
    pub revision: Revision,
    /// Each operation of the branch that ran has one result.
    pub results: Vec<OpResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[non_exhaustive]
pub enum OpResult {
    Get {
        items: Vec<Entry>,
        /// The count includes the keys that a limit left out.
        count: u64,
    },
    Delete {
        deleted: u64,
    },
    Incr {
        value: i64,
    },
    Txn {
        succeeded: bool,
        results: Vec<OpResult>,
    },
    // This variant must be the last one, because every object matches it.
    Set {},
}

/// The response to `POST /v1/incr/{key}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counted {
    pub value: i64,
    pub revision: Revision,
}

/// The response to `DELETE /v1/kv?prefix=`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedKeys {
    pub deleted: u64,
    pub revision: Revision,
}
