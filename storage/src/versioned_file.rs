//! Small JSON files of a data directory. Each has the version of its format and a checksum, and is replaced atomically.
//!
//! Invariant: content whose checksum matches is never taken for damage. If it cannot be read, another version wrote it.

use std::fs;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;

use crate::error::StorageError;
use crate::{durable_fs, page_cache};

/// Field with the version of the format.
pub(crate) const FORMAT: &str = "format";
/// Field with the CRC-32 of the compact JSON of all other fields, in hexadecimal.
const CHECKSUM: &str = "crc32";

#[derive(Debug, Clone, Copy)]
pub struct VersionedFile {
    pub name: &'static str,
    /// Increment it when an older version could not read the content, or would misunderstand it.
    pub format: u32,
}

impl VersionedFile {
    /// Replaces the file in `dir`; durable when this returns.
    pub fn save<T: Serialize>(&self, dir: &Path, content: &T) -> Result<(), StorageError> {
        let mut value = serde_json::to_value(content).expect("plain data is always JSON");
        value[FORMAT] = self.format.into();
        value[CHECKSUM] = checksum(&value);
        durable_fs::write_atomic(dir, self.name, format!("{value:#}\n").as_bytes())
    }

    /// Reads the file in `dir`; `None` if there is none.
    pub fn load<T: DeserializeOwned>(&self, dir: &Path) -> Result<Option<T>, StorageError> {
        let path = dir.join(self.name);
        let Some(mut value) = load_checked(&path)? else { return Ok(None) };
        let path = path.display();
        let format = remove(&mut value, FORMAT).and_then(|format| format.as_u64());
        StorageError::check_format(&path, format.unwrap_or_default(), self.format)?;
        serde_json::from_value(value).map(Some).map_err(|error| StorageError::unknown_format(path, error))
    }
}

/// All fields but the checksum, which matches; `None` if there is no file.
pub(crate) fn load_checked(path: &Path) -> Result<Option<Value>, StorageError> {
    page_cache::evict_path(path);
    let Some(bytes) = durable_fs::if_exists(path, fs::read(path))? else { return Ok(None) };
    let path = path.display();
    let mut value: Value =
        serde_json::from_slice(&bytes).map_err(|error| StorageError::corrupt(&path, error))?;
    match remove(&mut value, CHECKSUM) == Some(checksum(&value)) {
        true => Ok(Some(value)),
        false => Err(StorageError::corrupt(path, "its checksum does not match")),
    }
}

fn remove(value: &mut Value, field: &str) -> Option<Value> {
    value.as_object_mut()?.remove(field)
}

fn checksum(value: &Value) -> Value {
    format!("{:08x}", crc32fast::hash(value.to_string().as_bytes())).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde::Deserialize;

    use super::*;

    const FILE: VersionedFile = VersionedFile { name: "f", format: 7 };

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Content {
        zone: String,
        a: Option<u64>,
        list: Vec<u64>,
    }

    /// The version is no exception: a flipped bit in it is damage, too.
    #[test]
    fn every_flipped_bit_is_damage() {
        let dir = tempfile::tempdir().unwrap();
        let content = Content { zone: "z\u{e9}".into(), a: Some(7), list: vec![1, 2] };
        assert!(FILE.load::<Content>(dir.path()).unwrap().is_none());
        FILE.save(dir.path(), &content).unwrap();
        let whole = fs::read(dir.path().join("f")).unwrap();
        assert_eq!(FILE.load::<Content>(dir.path()).unwrap().as_ref(), Some(&content));
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join("f"), flipped).unwrap();
            match FILE.load::<Content>(dir.path()) {
                Err(StorageError::Corrupt { .. }) => {}
                // White space may become other white space.
                found => assert_eq!(found.unwrap().as_ref(), Some(&content), "bit {bit}"),
            }
        }
    }

    #[test]
    fn other_versions_are_no_damage() {
        let dir = tempfile::tempdir().unwrap();
        let refused = |file: &VersionedFile, content: Value, expected: &str| {
            file.save(dir.path(), &content).unwrap();
            let error = FILE.load::<Content>(dir.path()).unwrap_err();
            assert!(matches!(error, StorageError::UnknownFormat { .. }), "{error:?}");
            assert!(error.to_string().contains(expected), "{error}");
        };
        let known = serde_json::json!({"zone": "z", "a": 1, "list": []});
        let mut extended = known.clone();
        extended["colour"] = "red".into();
        refused(&VersionedFile { format: 8, ..FILE }, known, "format 8, expected 7");
        refused(&FILE, extended, "unknown field `colour`");
    }
}
