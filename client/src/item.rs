//! A key with its value, and its JSON in listings and exports: text if the bytes are UTF-8, otherwise base64.

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use vaultdb_kv::Revision;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Fields")]
pub struct Item {
    pub key: Bytes,
    /// `None` in a listing of keys only.
    pub value: Option<Bytes>,
    /// Of the write that set the value. 0 if the JSON has none.
    pub revision: Revision,
}

/// A value with the revision of the write that set it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned {
    pub value: Bytes,
    pub revision: Revision,
}

#[derive(Deserialize)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    revision: Revision,
}

impl TryFrom<Fields> for Item {
    type Error = String;

    fn try_from(fields: Fields) -> Result<Self, String> {
        let key = decode("key", fields.key, fields.key_base64)?.ok_or("\"key\" is missing")?;
        let value = decode("value", fields.value, fields.value_base64)?;
        Ok(Self { key, value, revision: fields.revision })
    }
}

pub(crate) fn decode(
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
        object.end()
    }
}

pub(crate) fn encode<M: SerializeMap>(object: &mut M, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.serialize_entry(name, text),
        Err(_) => object.serialize_entry(&format!("{name}_base64"), &STANDARD.encode(bytes)),
    }
}
