//! Who has changed what: the log of recent changes.

use bytes::Bytes;
use hyper::Method;
use serde::{Deserialize, Serialize};
use vaultdb_kv::{Attribution, Moment, Revision};

use crate::error::RequestError;
use crate::failover::Failover;
use crate::item::key_field;
use crate::request::Request;

/// The answer to `GET /v1/log`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPage {
    /// The newest one is first. There may be none although another page follows.
    pub entries: Vec<LogEntry>,
    /// Path and query of the page with older entries.
    pub next: Option<String>,
    /// The last page has this if the history does not reach back as far as was asked.
    pub compacted_before: Option<Revision>,
}

/// What one revision has done to the wanted keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub revision: Revision,
    /// Unix time by the leader's clock.
    pub time_ms: Option<u64>,
    /// A kind and a name, such as `user ada` or `token deploy`. It is `None` if the client did not sign in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// The text that the author has [attached](crate::Cluster::with_note) to the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The first 16 of the `count` keys.
    pub keys: Vec<ChangedKey>,
    pub count: u64,
}

impl LogEntry {
    /// Returns the entry of a revision, without keys. This is for nodes and for the command line, and may change in any release.
    #[doc(hidden)]
    pub fn empty(revision: Revision, Attribution { time_ms, author, note }: &Attribution) -> Self {
        Self {
            revision,
            time_ms: (*time_ms > 0).then_some(*time_ms),
            author: author.as_ref().map(|name| name.as_str().to_owned()),
            note: note.as_ref().map(|note| note.as_str().to_owned()),
            keys: Vec::new(),
            count: 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedKey {
    #[serde(flatten, with = "key_field")]
    pub key: Bytes,
    pub deleted: bool,
}

/// From [`crate::Cluster::log`]. Choose the filters before you read the first page.
#[derive(Debug)]
#[must_use = "it reads nothing until `next_page` is called"]
pub struct ChangeLog {
    pub(crate) nodes: Failover,
    pub(crate) next: Option<Request>,
}

impl ChangeLog {
    /// Keeps only the entries of an author. Give its kind, its name, or both.
    pub fn by(self, author: &str) -> Self {
        self.with("by", author)
    }

    pub fn since(self, moment: Moment) -> Self {
        self.with("since", &moment.to_string())
    }

    pub fn before(self, revision: Revision) -> Self {
        self.with("before", &revision.to_string())
    }

    /// Returns `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<LogPage>, RequestError> {
        let Some(request) = self.next.clone() else { return Ok(None) };
        let page: LogPage = self.nodes.read_json(request).await?;
        self.next = page.next.as_ref().map(|next| Request::new(Method::GET, next));
        Ok(Some(page))
    }

    fn with(self, name: &str, value: &str) -> Self {
        Self { next: self.next.map(|request| request.query(name, value)), ..self }
    }
}
