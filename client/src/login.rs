//! Gets a new token when the cluster refuses the old one: by signing in again, or from a file that somebody renews.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use hyper::Method;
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
        Request::json(
            Method::POST,
            "/v1/sessions",
            json!({ "name": name, "password": password }).to_string().into(),
        )
    }
}

pub(crate) enum TokenSource {
    /// The request that signs a user in.
    Session(Request),
    PasswordFile {
        user: String,
        path: PathBuf,
    },
    File(PathBuf),
}

/// Concurrent requests share it, so only one of them fetches the token.
pub(crate) type SharedToken = Arc<OnceCell<String>>;

pub(crate) struct Login {
    source: TokenSource,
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

    pub(crate) async fn fetch(
        &self,
        sign_in: impl AsyncFnOnce(Request) -> Result<String, ErrorKind>,
    ) -> Result<String, ErrorKind> {
        match &self.source {
            TokenSource::Session(request) => sign_in(request.clone()).await,
            TokenSource::PasswordFile { user, path } => {
                let password = read_text(path).map_err(unusable(path))?;
                sign_in(Session::request(user, password.trim_end_matches(['\r', '\n']))).await
            }
            TokenSource::File(path) => {
                text::token_of_file(&read_text(path).map_err(unusable(path))?).map_err(unusable(path))
            }
        }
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

fn unusable<E: fmt::Display>(path: &Path) -> impl Fn(E) -> ErrorKind + '_ {
    move |reason| ErrorKind::unauthenticated(format!("{}: {reason}", path.display()))
}

fn read_text(path: &Path) -> Result<String, Box<dyn std::error::Error>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(text::decode(&bytes)?)
}
