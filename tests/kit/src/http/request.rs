//! A request, and its bytes.

use std::time::Duration;

/// Default time limit for a response.
const ANSWER_LIMIT: Duration = Duration::from_secs(12);

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    /// Path and query, already encoded.
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub limit: Duration,
}

impl Request {
    pub fn new(method: &str, target: impl Into<String>) -> Self {
        Self {
            method: method.into(),
            target: target.into(),
            headers: Vec::new(),
            body: Vec::new(),
            limit: ANSWER_LIMIT,
        }
    }

    pub fn get(target: impl Into<String>) -> Self {
        Self::new("GET", target)
    }

    pub fn put(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Self {
        Self::new("PUT", target).body(body)
    }

    /// Uses the content type of a form, like curl's `-d`.
    pub fn post(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Self {
        Self::new("POST", target).body(body).header("Content-Type", "application/x-www-form-urlencoded")
    }

    pub fn delete(target: impl Into<String>) -> Self {
        Self::new("DELETE", target)
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// The encoded request.
    pub fn wire(&self) -> Vec<u8> {
        self.wire_with("")
    }

    /// The encoded request with this token, unless it has one of its own.
    pub(super) fn wire_with(&self, token: &str) -> Vec<u8> {
        let has = |wanted| self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(wanted));
        let token = if has("authorization") { "" } else { token };
        let head: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let has_body = !self.body.is_empty() || matches!(self.method.as_str(), "PUT" | "POST");
        let length = (has_body && !has("transfer-encoding")).then_some(self.body.len());
        [encode_head(&self.method, &self.target, token, length, &head).as_bytes(), &self.body].concat()
    }
}

/// `head` holds further header lines, each ending in CRLF.
pub(super) fn encode_head(
    method: &str,
    target: &str,
    token: &str,
    length: Option<usize>,
    head: &str,
) -> String {
    let token = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let length = length.map_or(String::new(), |length| format!("Content-Length: {length}\r\n"));
    format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n{token}{length}{head}\r\n")
}
