//! Keeps the keys of one issuer equal to those in its file.
//!
//! Invariant: a file that cannot be used changes no key, and is reported for as long as it stays so.

use std::path::{Path, PathBuf};

use super::key::Key;
use super::key_file;

/// The limit for usable keys. A token without a key ID may be tried with every one of them.
const KEYS_MAX: usize = 32;

pub(super) struct WatchedFile {
    path: PathBuf,
    /// The result of the last read.
    content: Result<Vec<u8>, String>,
    /// These are the keys of the last content that was usable.
    pub(super) keys: Vec<Key>,
    /// Why the last content is not usable.
    flaw: Option<String>,
}

impl WatchedFile {
    pub(super) fn open(path: &Path) -> Self {
        let mut file =
            Self { path: path.into(), content: key_file::read(path), keys: Vec::new(), flaw: None };
        file.take_keys();
        file
    }

    /// Reads the file again, and returns whether its content has changed. The file may be missing or incomplete while it is replaced.
    pub(super) fn reload(&mut self) -> bool {
        let content = key_file::read(&self.path);
        if content == self.content {
            return false;
        }
        self.content = content;
        self.take_keys();
        match self.concern() {
            Some(concern) => log::warn!("{concern}"),
            None => log::info!("{}: the new keys for JWTs are in use", self.path.display()),
        }
        true
    }

    /// Names the file and what is wrong with it.
    pub(super) fn flaw(&self) -> Option<String> {
        Some(format!("{}: {}", self.path.display(), self.flaw.as_ref()?))
    }

    /// Adds to the flaw what the node does about it.
    pub(super) fn concern(&self) -> Option<String> {
        let reaction = match self.keys.is_empty() {
            true => "refusing the JWTs of its issuer, and of any other with the same name and audience",
            false => "keeping the previous keys for JWTs",
        };
        Some(format!("{}; {reaction} until you repair the file", self.flaw()?))
    }

    fn take_keys(&mut self) {
        let content = self.content.as_ref().map_err(String::clone);
        match content.and_then(|content| usable_keys(&self.path, content)) {
            Ok(keys) => {
                self.keys = keys;
                self.flaw = None;
            }
            Err(reason) => self.flaw = Some(reason),
        }
    }
}

/// Returns the usable keys, and logs those that it skips. A file that has only unusable keys is an error, so that a mistake in it locks
/// nobody out.
fn usable_keys(path: &Path, content: &[u8]) -> Result<Vec<Key>, String> {
    let mut keys = Vec::new();
    let mut first_skipped = None;
    for (number, found) in (1..).zip(key_file::public_keys(content)?) {
        match found {
            Ok(key) => keys.push(key),
            Err(reason) => {
                log::warn!("{}: key {number} is ignored: {reason}", path.display());
                first_skipped.get_or_insert(reason);
            }
        }
    }
    match first_skipped {
        Some(reason) if keys.is_empty() => Err(format!("no key is usable; key 1: {reason}")),
        _ if keys.len() > KEYS_MAX => {
            Err(format!("it has {} keys for signatures, but the limit is {KEYS_MAX}", keys.len()))
        }
        _ => Ok(keys),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_usable_keys_count_against_the_limit() {
        let count = |for_signatures: usize, for_encryption: usize| {
            let key = |purpose| json!({"kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43), "use": purpose});
            let keys = [vec![key("enc"); for_encryption], vec![key("sig"); for_signatures]].concat();
            usable_keys(Path::new("keys"), json!({"keys": keys}).to_string().as_bytes())
                .map(|keys| keys.len())
        };
        assert_eq!(count(KEYS_MAX, KEYS_MAX), Ok(KEYS_MAX));
        assert_eq!(count(0, 0), Ok(0));
        assert!(count(KEYS_MAX + 1, 0).is_err_and(|reason| reason.contains("33 keys for signatures")));
        assert!(count(0, 1).is_err_and(|reason| reason.contains("its use is \"enc\"")));
        assert!(count(1, 4_096).is_err_and(|reason| reason.contains("4097 entries")));
    }
}
