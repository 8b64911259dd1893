//! A request that can be sent several times, and to any node.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hyper::Method;
use percent_encoding::{percent_encode, AsciiSet, NON_ALPHANUMERIC};
use serde::Serialize;
use vaultdb_kv::Revision;

use crate::own_cluster::Named;

/// Includes `/`, so that proxies have no path segments to merge.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// Includes the query, and is sent as it is.
    pub(crate) path: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    /// Gets the cluster that the answer names, whatever its status.
    pub(crate) answered_by: Option<Arc<OnceLock<Named>>>,
}

impl Request {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new(), answered_by: None }
    }

    pub(crate) fn post(path: &str, body: &impl Serialize) -> Self {
        Self::json(Method::POST, path, serde_json::to_vec(body).expect("requests have only strings as names"))
    }

    /// For `name`, which may be any bytes, below `route`.
    pub(crate) fn named(method: Method, route: &str, name: &[u8]) -> Self {
        Self::new(method, format!("{route}/{}", percent_encode(name, ESCAPED)))
    }

    /// `body` is JSON or empty.
    pub(crate) fn json(method: Method, path: &str, body: Vec<u8>) -> Self {
        let request = Self::new(method, path);
        match body.is_empty() {
            true => request,
            false => Self { body: body.into(), ..request }.header("content-type", "application/json"),
        }
    }

    pub(crate) fn query(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        self.path += &format!("{separator}{name}={}", percent_encode(value.as_ref(), ESCAPED));
        self
    }

    /// `None` is the current state.
    pub(crate) fn at(self, revision: Option<Revision>) -> Self {
        match revision {
            Some(revision) => self.query("revision", revision.to_string()),
            None => self,
        }
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}
