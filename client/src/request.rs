//! A request that can be sent several times, and to any node.

use bytes::Bytes;
use hyper::Method;

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// Includes the query, and is sent as it is.
    pub(crate) path: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
}

impl Request {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    /// `body` is JSON or empty.
    pub(crate) fn json(method: Method, path: &str, body: Vec<u8>) -> Self {
        let request = Self::new(method, path);
        match body.is_empty() {
            true => request,
            false => Self { body: body.into(), ..request }.header("content-type", "application/json"),
        }
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}
