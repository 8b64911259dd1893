//! Copies and moves keys. Each response names the next request, which any node can serve.
//!
//! Invariant: a copy or move ends without an error only if no key that the source had at its start is missing (ADR 53).

use hyper::Method;
use serde::{Deserialize, Serialize};
use vaultdb_kv::Revision;

use crate::error::{ErrorKind, RequestError, WriteError};
use crate::failover::Failover;
use crate::request::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CopyOptions {
    /// Whether the source and the target are prefixes, not single keys.
    pub prefix: bool,
    /// Whether a key with another value may be replaced.
    pub overwrite: bool,
}

/// What one batch of a copy or a move did.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyReport {
    pub complete: bool,
    pub keys: u64,
    /// Keys that were left alone, because they have a lease.
    pub leased: u64,
    pub revision: Revision,
    /// Path and query of the request that does the next batch.
    pub next: Option<String>,
    /// The number of keys that were gone at their turn. It is `None` if the node cannot tell.
    pub missing: Option<u64>,
}

/// Why a copy or a move has failed although no request did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Shortfall {
    /// The first keys were gone, so the move has stopped before it split the folder.
    #[error("nothing was moved, because another client is changing this folder: wait for it, and try again")]
    Overtaken,
    /// This many keys were gone at their turn.
    #[error("the target lacks {}, which another client has moved or deleted meanwhile: {}", count_keys(*.0), CHECK_TARGET)]
    Missing(u64),
    /// This many keys are not accounted for, and the node cannot tell what has become of them.
    #[error("the target may lack {}, moved, deleted or expired meanwhile: {}", count_keys(*.0), CHECK_TARGET)]
    Unaccounted(u64),
    /// This many keys were left out because they have a lease, and [`Copying::skip_leased`] was not called.
    #[error("the target lacks {} with a lease, because such keys stay where they are", count_keys(*.0))]
    Leased(u64),
}

const CHECK_TARGET: &str = "check the target before you use it";

fn count_keys(count: u64) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyKind {
    Copy,
    Move,
}

/// A copy or a move that has been checked.
#[derive(Debug)]
#[must_use = "it changes nothing until `advance` is called"]
pub struct Copying {
    nodes: Failover,
    kind: CopyKind,
    keys: u64,
    revision: Revision,
    skips_leased: bool,
    next: Option<String>,
    /// Whether an earlier attempt of the next batch may take effect.
    is_uncertain: bool,
    /// The sums are `None` before the first batch.
    sums: Option<Sums>,
}

/// The counts of all batches so far.
#[derive(Debug, Clone, Copy)]
struct Sums {
    keys: u64,
    leased: u64,
    /// The sum is `None` if any batch could not tell.
    missing: Option<u64>,
}

impl Copying {
    /// The dry run names the request for the first batch. Unlike one that the client composes, that can be repeated safely.
    pub(crate) async fn begin(
        nodes: &Failover,
        kind: CopyKind,
        [source, target]: [&[u8]; 2],
        CopyOptions { prefix, overwrite }: CopyOptions,
    ) -> Result<Self, RequestError> {
        let route = match kind {
            CopyKind::Copy => "/v1/copy",
            CopyKind::Move => "/v1/move",
        };
        let request = Request::new(Method::POST, format!("{route}?dry_run=true&overwrite={overwrite}"));
        let request = request.query(if prefix { "prefix" } else { "key" }, source).query("to", target);
        let CopyReport { keys, revision, next, .. } = nodes.read_json(request).await?;
        // The report's own revision is a later one if other clients wrote during the check.
        let revision = next.as_deref().and_then(first_revision).unwrap_or(revision);
        Ok(Self {
            nodes: nodes.clone(),
            kind,
            keys,
            revision,
            skips_leased: false,
            next,
            is_uncertain: false,
            sums: None,
        })
    }

    /// Lets the copy or move succeed although it leaves out the keys that have a lease.
    pub fn skip_leased(self) -> Self {
        Self { skips_leased: true, ..self }
    }

    /// The number of keys at the source.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the revision whose keys are taken, and at which [`Copying::keys`] was counted.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Writes the next batch. Returns `None` once all are written and no key is missing.
    ///
    /// # Errors
    /// The earlier batches stay applied. If [`Copying::shortfall`] has a value, the error is final, and has the code `conflict` or
    /// `compacted`. Any other error is about this batch, and it is safe to call this again.
    pub async fn advance(&mut self) -> Result<Option<CopyReport>, WriteError> {
        if let Some(shortfall) = self.shortfall() {
            let problem = match shortfall {
                Shortfall::Overtaken | Shortfall::Missing(_) | Shortfall::Leased(_) => {
                    ErrorKind::problem(409, "conflict", shortfall)
                }
                Shortfall::Unaccounted(_) => ErrorKind::problem(410, "compacted", shortfall),
            };
            let mut error = RequestError::default();
            error.record(self.nodes.current_endpoint(), problem);
            return Err(WriteError::NotApplied(error));
        }
        let Some(next) = &self.next else { return Ok(None) };
        let request = Request::new(Method::POST, next);
        let report: CopyReport = self.nodes.write_part(request, &mut self.is_uncertain).await?;
        let before = self.sums.unwrap_or(Sums { keys: 0, leased: 0, missing: Some(0) });
        self.sums = Some(Sums {
            keys: before.keys + report.keys,
            leased: before.leased + report.leased,
            missing: before.missing.zip(report.missing).map(|(before, missing)| before + missing),
        });
        self.next.clone_from(&report.next);
        Ok(Some(report))
    }

    /// Returns why the copy or move has failed as a whole, if it has.
    pub fn shortfall(&self) -> Option<Shortfall> {
        let Sums { keys, leased, missing } = self.sums?;
        // A move stops only while it has taken no key, because a later stop would leave the folder split. The batches may also have
        // taken none because their keys had leases, which is no reason to stop.
        let has_found_keys_gone = leased == 0 || missing.is_some_and(|missing| missing > 0);
        if self.kind == CopyKind::Move && keys == 0 && has_found_keys_gone {
            return Some(Shortfall::Overtaken);
        }
        if self.next.is_some() {
            return None;
        }
        match missing {
            Some(missing @ 1..) => Some(Shortfall::Missing(missing)),
            // The batches count no key that was created after the dry run, so equal counts prove that none is missing.
            None if keys + leased < self.keys => Some(Shortfall::Unaccounted(self.keys - keys - leased)),
            _ if leased > 0 && !self.skips_leased => Some(Shortfall::Leased(leased)),
            _ => None,
        }
    }
}

/// Returns the revision that all batches refer to, from the request for one of them.
fn first_revision(next: &str) -> Option<Revision> {
    let (_, query) = next.split_once('?')?;
    query.split('&').find_map(|parameter| parameter.strip_prefix("revision="))?.parse().ok()
}
