//! What the keys with a prefix take up, for each next part of their paths: `GET /v1/usage`.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde::{Deserialize, Serialize};
use vaultdb_kv::Revision;

use crate::item::key_field;
use crate::request::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsageOrder {
    Bytes,
    Keys,
    Writes,
}

impl UsageOrder {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Keys => "keys",
            Self::Writes => "writes",
        }
    }
}

impl FromStr for UsageOrder {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Bytes, Self::Keys, Self::Writes].into_iter();
        all.find(|order| order.as_str() == text).ok_or("must be bytes, keys or writes")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageQuery {
    pub prefix: Bytes,
    /// Ends a folder. If it is empty, each key is a part.
    pub separator: Bytes,
    pub sort: UsageOrder,
    /// The most parts to list.
    pub limit: usize,
    /// How far back writes are counted.
    pub window: Duration,
    /// Reads as many keys as it takes to make all sizes exact.
    pub exact: bool,
}

impl Default for UsageQuery {
    fn default() -> Self {
        Self {
            prefix: Bytes::new(),
            separator: Bytes::from_static(b"/"),
            sort: UsageOrder::Bytes,
            limit: 100,
            window: Duration::from_secs(600),
            exact: false,
        }
    }
}

impl UsageQuery {
    pub(crate) fn request(&self) -> Request {
        Request::new(Method::GET, "/v1/usage")
            .query("prefix", &self.prefix)
            .query("separator", &self.separator)
            .query("sort", self.sort.as_str())
            .query("limit", self.limit.to_string())
            .query("window", format!("{}ms", self.window.as_millis()))
            .query("exact", self.exact.to_string())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub revision: Revision,
    pub total: UsageTotal,
    /// Largest first.
    pub parts: Vec<PartUsage>,
    /// The total without the listed parts.
    pub rest: UsageAmount,
    /// The share of `rest` that was not divided into parts. It may have parts that are larger than listed ones.
    pub unread: UsageSize,
    /// The time in which the writes were made. Shorter than asked for if the history is shorter, or has too many writes to count.
    pub window_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSize {
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageAmount {
    pub keys: u64,
    /// Of the keys and their current values, uncompressed.
    pub bytes: u64,
    /// Sets and deletes.
    pub writes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageTotal {
    #[serde(flatten)]
    pub amount: UsageAmount,
    /// If not, there may be more keys and bytes.
    pub exact: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartUsage {
    /// A whole key, or the prefix of a folder up to its separator.
    #[serde(flatten, with = "key_field")]
    pub key: Bytes,
    pub folder: bool,
    #[serde(flatten)]
    pub amount: UsageAmount,
    /// If not, there may be more keys and bytes.
    pub exact: bool,
}
