//! Copies and moves keys. Each answer names the next request, which any node can serve.

use hyper::Method;
use serde::{Deserialize, Serialize};
use vaultdb_kv::Revision;

use crate::error::{RequestError, WriteError};
use crate::failover::Failover;
use crate::request::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CopyOptions {
    /// Whether the source and the target are prefixes, not single keys.
    pub prefix: bool,
    /// Whether a key with another value may be replaced.
    pub overwrite: bool,
}

/// The answer to `POST /v1/copy` and `POST /v1/move`: what one transaction did.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyReport {
    pub complete: bool,
    pub keys: u64,
    /// Keys that were left alone, because they have a lease.
    pub leased: u64,
    pub revision: Revision,
    /// Path and query of the request that does the next part.
    pub next: Option<String>,
}

/// A copy or a move that has been checked.
#[derive(Debug)]
#[must_use = "it changes nothing until `advance` is called"]
pub struct Copying {
    nodes: Failover,
    keys: u64,
    revision: Revision,
    next: Option<String>,
    /// Whether an earlier attempt of the next part may take effect.
    is_uncertain: bool,
}

impl Copying {
    /// The dry run names the request for the first part. Unlike one that the client composes, that can be repeated safely.
    pub(crate) async fn begin(
        nodes: &Failover,
        route: &str,
        [source, target]: [&[u8]; 2],
        CopyOptions { prefix, overwrite }: CopyOptions,
    ) -> Result<Self, RequestError> {
        let request = Request::new(Method::POST, format!("{route}?dry_run=true&overwrite={overwrite}"));
        let request = request.query(if prefix { "prefix" } else { "key" }, source).query("to", target);
        let CopyReport { keys, revision, next, .. } = nodes.read_json(request).await?;
        // The report's own revision is a later one if other clients wrote during the check.
        let revision = next.as_deref().and_then(first_revision).unwrap_or(revision);
        Ok(Self { nodes: nodes.clone(), keys, revision, next, is_uncertain: false })
    }

    /// The number of keys at the source.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the revision whose keys are taken, and at which [`Copying::keys`] was counted.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Writes the next part. Returns `None` once all are written.
    ///
    /// # Errors
    /// An error is about this part: the earlier ones stay applied. It is safe to call this again.
    pub async fn advance(&mut self) -> Result<Option<CopyReport>, WriteError> {
        let Some(next) = &self.next else { return Ok(None) };
        let report: CopyReport =
            self.nodes.write_part(Request::new(Method::POST, next), &mut self.is_uncertain).await?;
        self.next.clone_from(&report.next);
        Ok(Some(report))
    }
}

/// Returns the revision that all parts refer to, from the request for one of them.
fn first_revision(next: &str) -> Option<Revision> {
    let (_, query) = next.split_once('?')?;
    query.split('&').find_map(|parameter| parameter.strip_prefix("revision="))?.parse().ok()
}
