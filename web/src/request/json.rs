//! JSON bodies. Errors name what is wrong and where.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::de::{
    self, Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};
use vaultdb_kv::limits::BATCH_PAIRS_MAX;
use vaultdb_kv::{text, BadInput, Key, Limits, Value};

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;

/// Reads a body that is one JSON object.
///
/// # Errors
/// 400 `invalid_json` with line and column.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    parse_utf8(&to_utf8(body)?)
}

/// As [`parse`], for a body that may be left out.
pub(crate) fn parse_optional<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Problem> {
    let body = to_utf8(body)?;
    match body.trim_ascii().is_empty() {
        true => Ok(T::default()),
        false => parse_utf8(&body),
    }
}

/// Windows programs send a byte order mark, or UTF-16.
///
/// # Errors
/// 400 `invalid_json`.
pub(crate) fn to_utf8(body: &[u8]) -> Result<Cow<'_, [u8]>, Problem> {
    text::to_utf8(body).map_err(|error| Problem::new(Code::InvalidJson, error.to_string()))
}

/// As [`parse`], for the result of [`to_utf8`].
pub(crate) fn parse_utf8<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    // serde would also read a struct from an array, field by field.
    if body.trim_ascii_start().first() == Some(&b'[') {
        return Err(Problem::new(Code::InvalidJson, "the body is an array, not an object"));
    }
    serde_json::from_slice(body).map_err(invalid)
}

/// Reads an object of strings, in its order.
///
/// # Errors
/// 400 `invalid_json` or `invalid_key`, 413 with the exceeded limit.
pub(crate) fn parse_pairs(body: &[u8], limits: &Limits) -> Result<Vec<(Key, Value)>, Problem> {
    let body = to_utf8(body)?;
    let mut deserializer = serde_json::Deserializer::from_slice(&body);
    let (pairs, count) = deserializer.deserialize_map(PairsVisitor).map_err(invalid)?;
    deserializer.end().map_err(invalid)?;
    let pairs = pairs?;
    if count > BATCH_PAIRS_MAX {
        return Err(BadInput::TooManyPairs { pairs: count }.into());
    }
    limits.check_pairs(&pairs)?;
    Ok(pairs)
}

fn invalid(error: serde_json::Error) -> Problem {
    Problem::new(Code::InvalidJson, error.to_string())
}

/// A duration, not yet parsed. The error for a number shows how to write it.
#[derive(Debug)]
pub(crate) struct DurationText(pub(crate) String);

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::String(text) => Ok(Self(text)),
            other => Err(de::Error::custom(format!(
                "a duration is a string with a unit: write it as \"{}s\"",
                other.as_f64().filter(|seconds| (1.0..1e12).contains(seconds)).unwrap_or(60.0)
            ))),
        }
    }
}

/// Returns the pairs or the first that is invalid, and the number of all. Pairs beyond [`BATCH_PAIRS_MAX`] are
/// only counted. Reads to the end in any case, so that a syntax error is reported first.
struct PairsVisitor;

impl<'de> Visitor<'de> for PairsVisitor {
    type Value = (Result<Vec<(Key, Value)>, Problem>, usize);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut pairs, mut count) = (Ok(Vec::new()), 0);
        while let Some(key) = map.next_key::<String>()? {
            let value = map.next_value_seed(ValueVisitor)?;
            count += 1;
            if let (Ok(valid), ..=BATCH_PAIRS_MAX) = (&mut pairs, count) {
                match pair(key, value) {
                    Ok(pair) => valid.push(pair),
                    Err(problem) => pairs = Err(problem),
                }
            }
        }
        Ok((pairs, count))
    }
}

fn pair(key: String, value: Result<Value, &'static str>) -> Result<(Key, Value), Problem> {
    let key = Key::new(key)?;
    let value = value.map_err(|kind| {
        let detail = format!("the value of {} is {kind}, not a string", echo(key.as_bytes()));
        Problem::new(Code::InvalidJson, detail)
    })?;
    Ok((key, value))
}

/// Returns a string, or the name of the JSON type that was found instead.
struct ValueVisitor;

impl<'de> DeserializeSeed<'de> for ValueVisitor {
    type Value = Result<Value, &'static str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Result<Value, &'static str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Ok(Bytes::copy_from_slice(text.as_bytes())))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
        Ok(Err("a boolean"))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
        Ok(Err("a number"))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
        Ok(Err("a number"))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(Err("a number"))
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Err("null"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(Err("an array"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(Err("an object"))
    }
}
