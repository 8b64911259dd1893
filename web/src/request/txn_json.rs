//! The body of `POST /v1/txn`.
//!
//! Invariant: no field is ignored. A misspelt `if` would make a conditional write unconditional.

use bytes::Bytes;
use serde::Deserialize;
use vaultdb_client::decode_field;
use vaultdb_kv::limits::TXN_PARTS_MAX;
use vaultdb_kv::transaction::{Attach, Compare, Get, Operand, Operation, Relation, Txn};
use vaultdb_kv::{BadInput, Key, KeyBounds, KeySet, LeaseId};

use crate::problem::{Code, Problem};
use crate::request::json::{parse_utf8, to_utf8};

/// A nested transaction, the largest part, has two objects and three arrays.
const CONTAINERS_MAX: usize = 5 * (TXN_PARTS_MAX + 1);

/// # Errors
/// 400 `invalid_json` or `invalid_key` with the place, 413 with the exceeded limit.
pub(crate) fn parse_txn(body: &[u8]) -> Result<Txn, Problem> {
    let body = to_utf8(body)?;
    // Parsed, the three bytes of `{},` take over 200.
    if count_containers(&body) > CONTAINERS_MAX {
        return Err(BadInput::TooManyOperations.into());
    }
    parse_utf8::<TxnJson>(&body)?.convert()
}

/// The number of objects and arrays.
fn count_containers(json: &[u8]) -> usize {
    let (mut count, mut is_in_string, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a transaction")]
struct TxnJson {
    r#if: Vec<CompareJson>,
    then: Vec<OperationJson>,
    r#else: Vec<OperationJson>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a comparison")]
struct CompareJson {
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    is: Option<String>,
    revision: Option<i64>,
    created: Option<i64>,
    version: Option<i64>,
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<String>,
    exists: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
enum OperationJson {
    Set {
        key: Option<String>,
        key_base64: Option<String>,
        value: Option<String>,
        value_base64: Option<String>,
        lease: Option<LeaseId>,
    },
    Delete {
        key: Option<String>,
        key_base64: Option<String>,
        prefix: Option<String>,
        prefix_base64: Option<String>,
        #[serde(default)]
        all: bool,
    },
    Get {
        key: Option<String>,
        key_base64: Option<String>,
        prefix: Option<String>,
        prefix_base64: Option<String>,
        limit: Option<u64>,
    },
    Incr {
        key: Option<String>,
        key_base64: Option<String>,
        by: Option<i64>,
    },
    Txn(TxnJson),
}

impl TxnJson {
    fn convert(self) -> Result<Txn, Problem> {
        Ok(Txn {
            compare: convert_list("if", self.r#if, CompareJson::convert)?,
            success: convert_list("then", self.then, OperationJson::convert)?,
            failure: convert_list("else", self.r#else, OperationJson::convert)?,
        })
    }
}

fn convert_list<J, T>(
    name: &str,
    list: Vec<J>,
    convert: fn(J) -> Result<T, Problem>,
) -> Result<Vec<T>, Problem> {
    let converted = list.into_iter().map(convert).enumerate().map(|(index, item)| {
        item.map_err(|problem| Problem {
            detail: format!("{name}[{index}]: {}", problem.detail).into(),
            ..problem
        })
    });
    converted.collect()
}

impl CompareJson {
    fn convert(self) -> Result<Compare, Problem> {
        let keys = key_set([self.key, self.key_base64], [self.prefix, self.prefix_base64])?;
        let operands = [
            self.revision.map(Operand::Revision),
            self.created.map(Operand::Created),
            self.version.map(Operand::Version),
            bytes("value", [self.value, self.value_base64])?.map(Operand::Value),
            self.lease.as_deref().map(lease_number).transpose()?.map(Operand::Lease),
            // Only a missing key has this version.
            self.exists.map(|_| Operand::Version(0)),
        ];
        let mut operands = operands.into_iter().flatten();
        let (Some(operand), None) = (operands.next(), operands.next()) else {
            return Err(invalid("give exactly one of revision, created, version, value, lease and exists"));
        };
        let relation = match (self.is.as_deref().unwrap_or("="), self.exists) {
            ("=", None | Some(false)) | ("!=", Some(true)) => Relation::Equal,
            ("!=", None | Some(false)) | ("=", Some(true)) => Relation::NotEqual,
            ("<", None) => Relation::Less,
            (">", None) => Relation::Greater,
            (_, None) => return Err(invalid("\"is\" must be =, !=, < or >")),
            (_, Some(_)) => return Err(invalid("with exists, \"is\" must be = or !=")),
        };
        Ok(Compare { keys, relation, operand })
    }
}

impl OperationJson {
    fn convert(self) -> Result<Operation, Problem> {
        match self {
            Self::Set { key, key_base64, value, value_base64, lease } => {
                let pair = bytes("key", [key, key_base64])?.zip(bytes("value", [value, value_base64])?);
                let (key, value) = pair.ok_or_else(|| invalid("set needs a key and a value"))?;
                Ok(Operation::Set {
                    key: Key::new(key)?,
                    value: Some(value),
                    lease: Attach::To(lease),
                    with_before: false,
                })
            }
            Self::Delete { key, key_base64, prefix, prefix_base64, all } => {
                deleted_keys([key, key_base64], [prefix, prefix_base64], all).map(Operation::delete)
            }
            Self::Get { key, key_base64, prefix, prefix_base64, limit } => {
                let keys = key_set([key, key_base64], [prefix, prefix_base64])?;
                Ok(Operation::Get(Get { limit, ..Get::new(keys) }))
            }
            Self::Incr { key, key_base64, by } => {
                let key = bytes("key", [key, key_base64])?.ok_or_else(|| invalid("incr needs a key"))?;
                Ok(Operation::Increment { key: Key::new(key)?, by: by.unwrap_or(1) })
            }
            Self::Txn(nested) => nested.convert().map(Operation::Txn),
        }
    }
}

/// That of a key without a lease is 0.
fn lease_number(text: &str) -> Result<i64, BadInput> {
    if text == "0" {
        Ok(0)
    } else {
        text.parse().map(LeaseId::get)
    }
}

/// A field as text, and as base64.
type Encoded = [Option<String>; 2];

fn key_set(key: Encoded, prefix: Encoded) -> Result<KeySet, Problem> {
    match (bytes("key", key)?, bytes("prefix", prefix)?) {
        (Some(key), None) => Ok(KeySet::One(Key::new(key)?)),
        (None, Some(prefix)) => keys_with_prefix(prefix),
        _ => Err(invalid("give either a key or a prefix")),
    }
}

/// Only `all` deletes all keys, because an empty prefix may come from an unset variable.
fn deleted_keys(key: Encoded, prefix: Encoded, all: bool) -> Result<KeySet, Problem> {
    let all_keys = KeySet::Range(KeyBounds::default());
    if all {
        return match key.iter().chain(&prefix).all(Option::is_none) {
            true => Ok(all_keys),
            false => Err(invalid("all cannot be combined with a key or a prefix")),
        };
    }
    match key_set(key, prefix)? {
        keys if keys == all_keys => {
            Err(invalid("the prefix of a delete must not be empty; for all keys, give \"all\":true instead"))
        }
        keys => Ok(keys),
    }
}

/// # Errors
/// 413 `key_too_large`.
pub(crate) fn keys_with_prefix(prefix: Bytes) -> Result<KeySet, Problem> {
    match prefix.is_empty() {
        true => Ok(KeySet::Range(KeyBounds::default())),
        false => Ok(KeySet::Range(KeyBounds::prefix(Key::new(prefix)?.as_bytes()))),
    }
}

fn bytes(name: &str, [text, base64]: Encoded) -> Result<Option<Bytes>, Problem> {
    decode_field(name, text, base64).map_err(invalid)
}

fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(Code::InvalidJson, detail.into())
}
