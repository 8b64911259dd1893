//! Errors of requests, classified by what the caller may conclude.
//!
//! Invariant: "not applied" means that the write never takes effect, so a retry is safe. Otherwise the outcome is unknown.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::bad_input::BadInput;
use crate::disk::Shortage;
use crate::key::Revision;
use crate::limits::{LEASED_KEY_BYTES_MAX, LEASES_MAX, TXN_KEYS_MAX, TXN_KEY_BYTES_MAX};
use crate::quota::{OverQuota, QUOTAS_MAX};

/// A limit is reached, so a request or a connection is refused at once.
#[derive(Debug, Clone, Copy)]
pub struct Overload {
    pub max: usize,
    /// The name of what is counted.
    pub noun: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum WriteError {
    /// The write was not applied.
    #[error("no leader accepted the write before its deadline")]
    NoLeader,
    /// The write was not applied.
    #[error("too many requests are in flight, or this one timed out in the queue")]
    Overloaded,
    /// The write was not applied.
    #[error("the node is starting or stopping")]
    Unavailable,
    /// The write was not applied.
    #[error("{0}")]
    OutOfSpace(Shortage),
    /// The write was not applied. The reason names what has to change first.
    #[error("{reason}")]
    Refused { reason: String },
    /// The write may take effect at any time, or never.
    #[error("the outcome of the write is unknown: {reason}")]
    Unknown { reason: String },
    /// The write was not applied. The reason names the source.
    #[error("{reason}")]
    Following { reason: String },
    /// The write was not applied.
    #[error("{}", Refusal::Denied)]
    Denied,
    /// The write was not applied.
    #[error(transparent)]
    OverQuota(Box<OverQuota>),
}

impl WriteError {
    pub fn unknown(reason: impl Into<String>) -> Self {
        WriteError::Unknown { reason: reason.into() }
    }

    /// See [`ApplyResult::ResponseDiscarded`](crate::ApplyResult::ResponseDiscarded).
    pub fn response_discarded() -> Self {
        Self::unknown("an earlier request had this Idempotency-Key, and its response is no longer stored: read the keys to find out")
    }

    /// Returns whether the write will never take effect.
    pub fn certainly_not_applied(&self) -> bool {
        match self {
            WriteError::Unknown { .. } => false,
            WriteError::NoLeader
            | WriteError::Overloaded
            | WriteError::Unavailable
            | WriteError::OutOfSpace(_)
            | WriteError::Following { .. }
            | WriteError::Denied
            | WriteError::OverQuota(_)
            | WriteError::Refused { .. } => true,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ReadError {
    #[error("no leader confirmed the read before its deadline")]
    NoLeader,
    #[error("the local store is at revision {revision} and did not catch up before the deadline")]
    Behind { revision: Revision },
    #[error("{}", too_stale(*.allowed, *.staleness))]
    TooStale {
        allowed: Duration,
        /// This is `None` if the node has not heard from a leader since the process started.
        staleness: Option<Duration>,
    },
    #[error("too many requests are in flight, or this one timed out in the queue")]
    Overloaded,
    #[error("the node is starting or stopping")]
    Unavailable,
    #[error("the store failed: {reason}")]
    Store { reason: String },
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The read has begun, unlike with [`ReadError::Overloaded`].
    #[error("the read did not finish in time: allow a longer timeout, or read fewer keys")]
    TimedOut,
    #[error("the results have more than {bytes_max} bytes: read them in pages, in the order of the keys")]
    TooLarge { bytes_max: usize },
    /// A following cluster cannot confirm now that it has caught up.
    #[error("{reason}")]
    SourceUnavailable { reason: String },
    /// Following is halted or stopped, so only weaker reads succeed until an operator acts.
    #[error("{reason}")]
    FollowingPaused { reason: String },
}

/// The state does not allow a request, and nothing was changed. Refusals are part of the replicated state: add new variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    #[error("the history has been compacted: it begins at revision {oldest}")]
    Compacted { oldest: Revision },
    #[error("the revision is in the future: the current one is {current}")]
    FutureRevision { current: Revision },
    #[error("a key that the transaction updates does not exist")]
    KeyNotFound,
    #[error("the request compares more than {TXN_KEYS_MAX} keys or {TXN_KEY_BYTES_MAX} bytes, or deletes that much before cluster version 3: use smaller ranges")]
    TooManyKeys,
    #[error("the response is too large: read it in pages")]
    AnswerTooLarge,
    #[error("the cluster has no history yet: it begins once all members run this release")]
    NoHistory,
    #[error("the lease does not exist: it has expired, was revoked, or was never granted")]
    LeaseNotFound,
    #[error("a lease with this id exists already")]
    LeaseExists,
    #[error("the cluster is at its limit of {LEASES_MAX} leases or {LEASED_KEY_BYTES_MAX} bytes of leased keys: revoke some")]
    TooManyLeases,
    /// See [`FollowState::write_refusal`](crate::follow::FollowState::write_refusal).
    #[error("this cluster follows another one and takes no writes: write to its source, or promote it")]
    Following,
    #[error("this cluster has not finished the first copy of its source: see `vaultdb follow status`")]
    NotCopied,
    #[error("the caller has no grant for the lease or for all its keys, or has just lost a right that the write needs")]
    Denied,
    #[error("the cluster is at its limit of {QUOTAS_MAX} quotas: remove some")]
    TooManyQuotas,
    #[error("the value to increment is not a decimal integer of at most 64 bits")]
    NotAnInteger,
    #[error("the sum would be outside the range from {} to {}", i64::MIN, i64::MAX)]
    Overflow,
}

/// The error of a transaction, a compaction or the change of a lease. The request was not applied, unless a variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TxnError {
    #[error(transparent)]
    Input(#[from] BadInput),
    /// This includes every [`Refusal`].
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The request may still be applied if this error says so.
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("this Idempotency-Key was already used for a different request")]
    IdempotencyKeyReused,
    /// The transaction was applied.
    #[error("the transaction was applied at revision {revision}, but its results cannot be read: {cause}")]
    ResultsUnavailable { revision: Revision, cause: ReadError },
}

fn too_stale(allowed: Duration, staleness: Option<Duration>) -> String {
    let allowed = allowed.as_millis();
    match staleness {
        Some(staleness) => format!(
            "this node last heard from a leader {} ms ago, the read allows {allowed} ms",
            staleness.as_millis()
        ),
        None => format!("this node never heard from a leader, the read allows {allowed} ms"),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum AdminError {
    #[error("there is no leader")]
    NoLeader,
    #[error("the node is starting or stopping")]
    Unavailable,
    #[error("{reason}")]
    Conflict { reason: String },
    #[error("there is no member named \"{name}\"")]
    NoSuchMember { name: String },
    /// Repeating the request is safe.
    #[error("the outcome is unknown: {reason}")]
    Unknown { reason: String },
    #[error("{reason}")]
    WouldLoseQuorum { reason: String },
}
