//! A key with its value, and its JSON in listings and exports: text if the bytes are UTF-8, otherwise base64.

use std::borrow::Cow;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use vaultdb_kv::{LeaseId, Revision};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Fields")]
pub struct Item {
    pub key: Bytes,
    /// `None` in a listing of keys only.
    pub value: Option<Bytes>,
    /// Of the write that set the value. 0 if the JSON has none.
    pub revision: Revision,
    pub lease: Option<LeaseId>,
}

impl Item {
    /// Whether it is a folder in [`Cluster::list_folder`](crate::Cluster::list_folder). No key has the revision 0.
    pub fn is_folder(&self) -> bool {
        self.revision == 0 && self.value.is_none()
    }
}

/// A value with the revision of the write that set it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    #[serde(flatten, with = "value_field")]
    pub value: Bytes,
    pub revision: Revision,
    /// The revision that created the key. Like `version`, it starts anew after a delete.
    pub created: Revision,
    /// How often the key was set.
    pub version: u64,
    /// The key is deleted when this lease ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

impl From<vaultdb_kv::Versioned> for Versioned {
    fn from(
        vaultdb_kv::Versioned { value, revision, created, version, lease }: vaultdb_kv::Versioned,
    ) -> Self {
        Self { value, revision, created, version, lease }
    }
}

/// A key that a transaction has read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    #[serde(flatten, with = "key_field")]
    pub key: Bytes,
    #[serde(flatten)]
    pub found: Versioned,
}

#[derive(Deserialize)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    revision: Revision,
    lease: Option<LeaseId>,
}

impl TryFrom<Fields> for Item {
    type Error = String;

    fn try_from(fields: Fields) -> Result<Self, String> {
        let key = decode_field("key", fields.key, fields.key_base64)?.ok_or("\"key\" is missing")?;
        let value = decode_field("value", fields.value, fields.value_base64)?;
        Ok(Self { key, value, revision: fields.revision, lease: fields.lease })
    }
}

/// The bytes of a JSON field that is given as text, as base64, or not at all.
pub fn decode_field(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("both \"{name}\" and \"{name}_base64\" are given")),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) => Err(format!("\"{name}_base64\" is not base64")),
        },
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        encode(&mut object, "key", &self.key)?;
        if let Some(value) = &self.value {
            encode(&mut object, "value", value)?;
        }
        object.serialize_entry("revision", &self.revision)?;
        if let Some(lease) = &self.lease {
            object.serialize_entry("lease", lease)?;
        }
        object.end()
    }
}

pub(crate) fn encode<M: SerializeMap>(object: &mut M, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
    let (name, text) = field(name, bytes);
    object.serialize_entry(&name, &text)
}

/// The name and the text of the field that holds `bytes`.
pub(crate) fn field<'a>(name: &'a str, bytes: &'a [u8]) -> (Cow<'a, str>, Cow<'a, str>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.into(), text.into()),
        Err(_) => (format!("{name}_base64").into(), STANDARD.encode(bytes).into()),
    }
}

/// Defines a module for `#[serde(flatten, with = "…")]` on bytes that JSON has under one of two names.
macro_rules! bytes_field {
    ($module:ident, $text:ident, $base64:ident) => {
        pub(crate) mod $module {
            use bytes::Bytes;
            use serde::de::Error;
            use serde::{Deserialize, Deserializer, Serializer};

            const NAME: &str = stringify!($text);

            #[derive(Deserialize)]
            struct Either {
                $text: Option<String>,
                $base64: Option<String>,
            }

            pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_map([$crate::item::field(NAME, bytes)])
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
                let Either { $text, $base64 } = Either::deserialize(deserializer)?;
                let bytes = $crate::item::decode_field(NAME, $text, $base64).map_err(D::Error::custom)?;
                bytes.ok_or_else(|| D::Error::missing_field(NAME))
            }
        }
    };
}

bytes_field!(key_field, key, key_base64);
bytes_field!(value_field, value, value_base64);
