//! Differences between two states, and undoing them. Each answer names the next request, which any node can serve.

use bytes::Bytes;
use hyper::Method;
use serde::{Deserialize, Serialize};
pub use vaultdb_kv::Moment;
use vaultdb_kv::{Attribution, KeyEvent, Revision};

use crate::authors::LogEntry;
use crate::error::{RequestError, WriteError};
use crate::failover::Failover;
use crate::item::{key_field, Versioned};
use crate::request::Request;

/// A key with different values in two states, or a lease in only one. `None` means that it does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDiff {
    #[serde(flatten, with = "key_field")]
    pub key: Bytes,
    pub before: Option<Versioned>,
    pub after: Option<Versioned>,
}

impl KeyDiff {
    /// Whether the key has a lease in one of the states.
    pub fn is_leased(&self) -> bool {
        self.before.iter().chain(&self.after).any(|state| state.lease.is_some())
    }
}

/// The answer to `GET /v1/diff`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiffPage {
    pub from: Revision,
    pub to: Revision,
    pub changes: Vec<KeyDiff>,
    /// Path and query of the next page.
    pub next: Option<String>,
    #[serde(flatten)]
    pub times: Times,
}

/// The answer to `GET /v1/history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHistory {
    /// Newest first.
    pub versions: Vec<KeyVersion>,
    /// Path and query of the page with older versions.
    pub next: Option<String>,
    /// Versions that were replaced at or before this revision have been discarded.
    pub oldest_revision: Revision,
}

/// What one write has made of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    pub revision: Revision,
    /// Unix time by the leader's clock. `None` if it is no longer known.
    pub time_ms: Option<u64>,
    /// `None` if the key was deleted.
    pub state: Option<Versioned>,
    /// See [`LogEntry::author`](crate::LogEntry::author).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// See [`LogEntry::note`](crate::LogEntry::note).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl KeyVersion {
    /// This is for nodes and for the command line, and may change in any release.
    #[doc(hidden)]
    pub fn new(revision: Revision, state: Option<vaultdb_kv::Versioned>, attribution: &Attribution) -> Self {
        let LogEntry { time_ms, author, note, .. } = LogEntry::empty(revision, attribution);
        Self { revision, time_ms, state: state.map(Into::into), author, note }
    }
}

impl From<KeyEvent> for KeyVersion {
    fn from(event: KeyEvent) -> Self {
        let attribution = event.attribution();
        Self::new(event.revision, event.after, &attribution)
    }
}

/// The Unix times in milliseconds that `from` and `to` of a request meant. `None` for a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Times {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_ms: Option<u64>,
    /// The clock of the node, if it resolved a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub now_ms: Option<u64>,
}

/// The keys that differ between two revisions, in byte order.
#[derive(Debug)]
pub struct Diff {
    nodes: Failover,
    page: DiffPage,
    times: Times,
}

impl Diff {
    pub(crate) async fn begin(nodes: &Failover, request: Request) -> Result<Self, RequestError> {
        let page: DiffPage = nodes.read_json(request).await?;
        Ok(Self { nodes: nodes.clone(), times: page.times, page })
    }

    pub fn times(&self) -> Times {
        self.times
    }

    pub fn revisions(&self) -> Revisions {
        Revisions { from: self.page.from, to: self.page.to }
    }

    /// `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<KeyDiff>>, RequestError> {
        if let (true, Some(next)) = (self.page.changes.is_empty(), &self.page.next) {
            self.page = self.nodes.read_json(Request::new(Method::GET, next)).await?;
        }
        Ok(Some(std::mem::take(&mut self.page.changes)).filter(|changes| !changes.is_empty()))
    }
}

/// The two ends of a diff or an undo. An undo goes back, so its `from` is the later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revisions {
    pub from: Revision,
    pub to: Revision,
}

/// The answer to `POST /v1/undo`: what this request did.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UndoReport {
    pub complete: bool,
    pub from: Revision,
    pub to: Revision,
    pub parts: Vec<UndoPart>,
    /// Keys that had their old value again, for example from an attempt whose answer was lost.
    pub already_undone: u64,
    /// Keys that [`Undo::skip_leased`] has left alone.
    pub leased: u64,
    /// The undo of this undo. `None` if there was nothing to undo.
    pub revert: Option<Revisions>,
    /// Path and query of the request that does the rest.
    pub next: Option<String>,
    /// Why the part after the last one failed.
    pub error: Option<PartError>,
    #[serde(flatten)]
    pub times: Times,
}

/// One transaction of an undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoPart {
    pub revision: Revision,
    pub restored: u64,
    pub deleted: u64,
}

/// The main fields of a problem document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartError {
    pub code: String,
    pub detail: String,
    /// `no` or `unknown`.
    pub applied: String,
}

/// An undo, which may take several requests.
#[derive(Debug)]
#[must_use = "it changes nothing until `advance` is called"]
pub struct Undo {
    nodes: Failover,
    next: Option<Request>,
    /// Whether an earlier attempt of the next part may take effect.
    is_uncertain: bool,
}

impl Undo {
    pub(crate) fn new(nodes: &Failover, request: Request) -> Self {
        Self { nodes: nodes.clone(), next: Some(request), is_uncertain: false }
    }

    /// Leaves out the keys that had a lease at the earlier revision, or were created with one. Without this, the undo stops at such a
    /// key with the code `conflict`.
    pub fn skip_leased(self) -> Self {
        Self { next: self.next.map(|request| request.query("skip_leased", "true")), ..self }
    }

    /// Applies the next parts. `None` once the undo is complete.
    ///
    /// # Errors
    /// They are about the rest: the parts that were reported stay applied. It is safe to call this again.
    pub async fn advance(&mut self) -> Result<Option<UndoReport>, WriteError> {
        let Some(request) = self.next.clone() else { return Ok(None) };
        let report: UndoReport = self.nodes.write_part(request, &mut self.is_uncertain).await?;
        self.next = report.next.as_ref().map(|next| Request::new(Method::POST, next));
        self.is_uncertain = report.error.as_ref().is_some_and(|error| error.applied != "no");
        Ok(Some(report))
    }
}

/// The answer to `POST /v1/compact`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compacted {
    pub oldest_revision: Revision,
}
