//! Remembers which file of a directory gives each key, so that `--prune` can judge a file like an input of its own.
//!
//! Invariant: each key comes from one file.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use vaultdb_client::KeyDiff;
use xxhash_rust::xxh3::xxh3_128;

use super::error_response::error_sign;
use super::record::{quote, Record};

/// Each key takes up to 100 bytes of memory.
const KEYS_MAX: usize = 4_000_000;

/// The files of a directory. The other fields refer to a file by its index in `files`.
#[derive(Default)]
pub struct Origins {
    files: Vec<InputFile>,
    by_key_hash: HashMap<u128, usize>,
    /// Several flattened files can have one folder, such as `db.json` and `db.yaml`.
    by_folder: HashMap<Vec<u8>, Vec<usize>>,
}

pub struct InputFile {
    pub path: PathBuf,
    pub keys: u64,
    /// The first result of [`error_sign`] for its keys.
    pub error_sign: Option<String>,
}

impl Origins {
    /// Adds a file, or returns why it is refused. Only a flattened file has a `folder`.
    pub fn add(&mut self, path: &Path, folder: Option<Vec<u8>>, records: &[Record]) -> Result<(), String> {
        let index = self.files.len();
        let mut file = InputFile { path: path.into(), keys: records.len() as u64, error_sign: None };
        if let Some(folder) = folder {
            file.error_sign = records.iter().find_map(|record| error_sign(record, &folder));
            self.by_folder.entry(folder).or_default().push(index);
        }
        self.files.push(file);
        for record in records {
            let key = record.key.as_bytes();
            if let Some(other) = self.by_key_hash.insert(xxh3_128(key), index) {
                return Err(format!(
                    "the key {} is also in {}",
                    quote(key),
                    self.files[other].path.display()
                ));
            }
            if self.by_key_hash.len() > KEYS_MAX {
                return Err(format!(
                    "the directory has more than {KEYS_MAX} keys: import its folders one by one"
                ));
            }
        }
        Ok(())
    }

    pub fn files(&self) -> &[InputFile] {
        &self.files
    }

    /// Returns the indexes of the files that may have caused a change.
    ///
    /// The cluster does not record which file has given a key. So any file whose folder has a deleted key may have lost it.
    pub fn causes_of(&self, change: &KeyDiff) -> Vec<usize> {
        let key = &change.key[..];
        if change.after.is_some() {
            return Vec::from_iter(self.by_key_hash.get(&xxh3_128(key)).copied());
        }
        let folders = (1..=key.len()).map(|end| &key[..end]).filter(|prefix| prefix.ends_with(b"/"));
        folders.filter_map(|folder| self.by_folder.get(folder)).flatten().copied().collect()
    }
}
