//! Gets a new token when the cluster refuses the old one: by signing in again, or from a file that somebody renews.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OnceCell;
use vaultdb_kv::text;

use crate::error::ErrorKind;
use crate::request::Request;

/// A token has about 50 bytes. The rest is for comments.
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Deserialize)]
pub(crate) struct Session {
    pub(crate) token: String,
}

impl Session {
    pub(crate) fn request(name: &str, password: &str) -> Request {
        Request::post("/v1/sessions", &json!({ "name": name, "password": password }))
    }
}

pub(crate) enum TokenSource {
    Session(Password),
    File(PathBuf),
}

pub(crate) struct Password {
    pub(crate) user: String,
    /// The last one that worked, or else the first one that was given.
    known: Mutex<String>,
    file: Option<PathBuf>,
}

impl Password {
    pub(crate) fn new(user: &str, password: &str, file: Option<PathBuf>) -> Self {
        Self { user: user.to_owned(), known: Mutex::new(password.to_owned()), file }
    }

    pub(crate) fn known(&self) -> String {
        self.known.lock().clone()
    }

    /// What the file has, if that is another password. The file may also have been removed since the start.
    pub(crate) fn changed(&self) -> Option<String> {
        let text = read_text(self.file.as_deref()?).ok()?;
        let line = text.trim_end_matches(['\r', '\n']);
        (!line.is_empty() && line != *self.known.lock()).then(|| line.to_owned())
    }

    pub(crate) fn request(&self, password: &str) -> Request {
        Session::request(&self.user, password)
    }

    pub(crate) fn note_accepted(&self, password: String) {
        *self.known.lock() = password;
    }
}

/// Concurrent requests share it, so only one of them fetches the token.
pub(crate) type SharedToken = Arc<OnceCell<String>>;

pub(crate) struct Login {
    pub(crate) source: TokenSource,
    token: Mutex<SharedToken>,
    was_accepted: AtomicBool,
}

/// Never shows a token or a password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login")
    }
}

impl Login {
    pub(crate) fn new(source: TokenSource) -> Self {
        Self { source, token: Mutex::default(), was_accepted: AtomicBool::new(false) }
    }

    pub(crate) fn current(&self) -> SharedToken {
        self.token.lock().clone()
    }

    pub(crate) fn note_accepted(&self) {
        self.was_accepted.store(true, Ordering::Relaxed);
    }

    /// Another request may have replaced the token already.
    pub(crate) fn note_refused(&self, refused: &SharedToken) {
        let mut token = self.token.lock();
        if Arc::ptr_eq(&token, refused) {
            *token = SharedToken::default();
        }
    }

    /// Whether a refusal may end by itself. A token is often revoked a moment before its file is written again.
    pub(crate) fn awaits_renewal(&self) -> bool {
        matches!(self.source, TokenSource::File(_)) && self.was_accepted.load(Ordering::Relaxed)
    }
}

pub(crate) fn read_token(path: &Path) -> Result<String, ErrorKind> {
    let token = read_text(path).and_then(|text| Ok(text::token_of_file(&text)?));
    token.map_err(|reason| ErrorKind::unauthenticated(format!("{}: {reason}", path.display())))
}

fn read_text(path: &Path) -> Result<String, Box<dyn std::error::Error>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(text::decode(&bytes)?)
}
