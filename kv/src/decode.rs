//! Decodes with limits, for `#[serde(deserialize_with)]`: otherwise a few bytes from another node could become
//! many items that take far more memory.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::limits::TXN_DEPTH_MAX;

/// A list of at most `MAX` items, in an encoding that begins with their number.
pub fn list<'de, const MAX: usize, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    deserializer.deserialize_seq(AtMost::<MAX, T>(PhantomData))
}

/// Like [`list`], for a map.
pub fn map<'de, const MAX: usize, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    deserializer.deserialize_map(AtMost::<MAX, T>(PhantomData))
}

/// A value that can contain another of its kind, to a depth that does not overflow the stack.
pub(crate) fn nested<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    thread_local! {
        static DEPTH: Cell<usize> = const { Cell::new(0) };
    }
    let depth = DEPTH.get();
    // The outermost transaction does not count here, but the time, the note and the author of its command do.
    if depth > TXN_DEPTH_MAX + 1 {
        return Err(D::Error::custom(format_args!("more than {TXN_DEPTH_MAX} levels")));
    }
    DEPTH.set(depth + 1);
    let decoded = T::deserialize(deserializer);
    DEPTH.set(depth);
    decoded
}

struct AtMost<const MAX: usize, T>(PhantomData<T>);

impl<const MAX: usize, T> AtMost<MAX, T> {
    fn check<E: Error>(&self, count: Option<usize>) -> Result<(), E> {
        match count {
            Some(count) if count <= MAX => Ok(()),
            // postcard gives no number if it is greater than that of the bytes that are left.
            Some(_) | None => Err(E::custom(format_args!("more than {MAX} items"))),
        }
    }
}

impl<'de, const MAX: usize, T: Deserialize<'de>> Visitor<'de> for AtMost<MAX, T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX} items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<T, A::Error> {
        self.check(items.size_hint())?;
        T::deserialize(SeqAccessDeserializer::new(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, items: A) -> Result<T, A::Error> {
        self.check(items.size_hint())?;
        T::deserialize(MapAccessDeserializer::new(items))
    }
}
