//! Why a request failed, sorted by what the caller may conclude.

use std::error::Error;
use std::{fmt, io};

use hyper_util::client::legacy;
use serde::Deserialize;

use crate::tls_failure::TlsFailure;

/// Most of an answer that an error text repeats if it is not a problem document, in characters.
const TEXT_CHARS_MAX: usize = 300;
const CLOSED_EARLY: &str = "the connection was closed before the response was complete";
const NOT_HTTP: &str = "the response is not HTTP/1.1";

/// Why a write to a [`crate::Cluster`] failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The write has not taken effect and never will.
    #[error("not applied: {0}")]
    NotApplied(RequestError),
    /// Not applied, because the key does not meet the [`crate::Condition`].
    #[error("not applied: {0}")]
    ConditionFailed(RequestError),
    /// The write may have taken effect, or may still do so.
    #[error("outcome unknown, the write may or may not take effect: {0}")]
    Unknown(RequestError),
}

/// Why no node of a [`crate::Cluster`] served a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, thiserror::Error)]
pub struct RequestError {
    /// The last failure at each endpoint, the latest at the end.
    pub failures: Vec<ClientError>,
}

impl RequestError {
    /// The stable name of the latest error that a node gave, such as `forbidden` or `no_leader`.
    pub fn code(&self) -> Option<&str> {
        self.failures.iter().rev().find_map(|failure| match &failure.kind {
            ErrorKind::Status { code, .. } => code.as_deref(),
            _ => None,
        })
    }

    /// Whether no endpoint accepted a connection.
    pub fn is_unreachable(&self) -> bool {
        self.failures.iter().all(|failure| matches!(failure.kind, ErrorKind::Unreachable(_)))
    }

    pub(crate) fn record(&mut self, address: &str, kind: ErrorKind) {
        self.failures.retain(|failure| failure.address != address);
        self.failures.push(ClientError { address: address.to_owned(), kind });
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.failures.iter().map(ClientError::to_string).collect::<Vec<_>>().join("; "))
    }
}

/// The failure of one request to one node. Reads `localhost:11000: connection refused`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{address}: {kind}")]
pub struct ClientError {
    pub address: String,
    pub kind: ErrorKind,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// The request was not sent.
    #[error("{0}")]
    Unreachable(String),
    /// There is no complete answer; the node may have carried out the request.
    #[error("{0}")]
    NoAnswer(String),
    /// The node answered with an error.
    #[error("{status} {message}")]
    Status {
        status: u16,
        /// The stable name of the error, such as `no_leader`, if the answer is a problem document.
        code: Option<String>,
        /// Includes the code.
        message: String,
    },
    /// The answer is not what a VaultDB node gives.
    #[error("unexpected response: {0}")]
    Unexpected(String),
}

/// The fields of RFC 9457 that callers need.
#[derive(Deserialize)]
struct Problem {
    code: String,
    detail: String,
}

impl ErrorKind {
    #[doc(hidden)]
    pub fn tls_failure(&self) -> Option<TlsFailure> {
        let ErrorKind::Unreachable(reason) = self else { return None };
        TlsFailure::decode(reason)
    }

    /// Whether the node has another cluster secret.
    #[doc(hidden)]
    pub fn is_other_secret(&self) -> bool {
        self.tls_failure() == Some(TlsFailure::OtherSecret)
    }

    /// The answer that every node would give to a text that cannot be a token.
    pub(crate) fn unauthenticated(reason: impl fmt::Display) -> Self {
        Self::problem(401, "unauthenticated", reason)
    }

    pub(crate) fn problem(status: u16, code: &str, detail: impl fmt::Display) -> Self {
        ErrorKind::Status { status, code: Some(code.into()), message: format!("{code}: {detail}") }
    }

    pub(crate) fn from_answer(status: u16, body: &[u8]) -> Self {
        if let Ok(Problem { code, detail }) = serde_json::from_slice(body) {
            return Self::problem(status, &code, detail);
        }
        let text: String = String::from_utf8_lossy(body).chars().take(TEXT_CHARS_MAX).collect();
        ErrorKind::Status {
            status,
            code: None,
            message: text.split_whitespace().collect::<Vec<_>>().join(" "),
        }
    }
}

impl From<legacy::Error> for ErrorKind {
    fn from(error: legacy::Error) -> Self {
        match error.is_connect() {
            true => ErrorKind::Unreachable(root_cause(&error)),
            false => ErrorKind::NoAnswer(root_cause(&error)),
        }
    }
}

impl From<hyper::Error> for ErrorKind {
    fn from(error: hyper::Error) -> Self {
        ErrorKind::NoAnswer(root_cause(&error))
    }
}

/// The innermost error: the outer ones only name the step that failed.
fn root_cause(mut cause: &(dyn Error + 'static)) -> String {
    while let Some(source) = cause.source() {
        cause = source;
    }
    if let Some(error) = cause.downcast_ref::<hyper::Error>() {
        if error.is_incomplete_message() {
            return CLOSED_EARLY.into();
        }
        if error.is_parse() {
            return NOT_HTTP.into();
        }
    }
    match cause.downcast_ref::<io::Error>() {
        // The libraries name the state of their parser, as in "unexpected EOF during chunk size line".
        Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => CLOSED_EARLY.into(),
        // "connection refused", without the number of the system's error.
        Some(error) if error.raw_os_error().is_some() => error.kind().to_string(),
        _ => TlsFailure::encode(cause).unwrap_or_else(|| cause.to_string()),
    }
}

/// For a write at which the error with this code is an ordinary result.
pub(crate) fn none_if<T>(code: &str, result: Result<T, WriteError>) -> Result<Option<T>, WriteError> {
    match result {
        Err(WriteError::NotApplied(error) | WriteError::Unknown(error)) if error.code() == Some(code) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
