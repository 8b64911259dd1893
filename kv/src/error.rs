//! Errors of requests, classified by what the caller may conclude.
//!
//! Invariant: "not applied" means that the write never takes effect, so a retry is safe. Otherwise the outcome is unknown.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::disk_budget::Shortage;
use crate::key::Revision;

#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum WriteError {
    /// Not applied.
    #[error("no leader accepted the write before its deadline")]
    NoLeader,
    /// Not applied.
    #[error("too many requests are in flight, or this one timed out in the queue")]
    Overloaded,
    /// Not applied.
    #[error("the node is starting or stopping")]
    Unavailable,
    /// Not applied.
    #[error("{0}")]
    OutOfSpace(Shortage),
    /// Not applied. The reason names what has to change first.
    #[error("{reason}")]
    Refused { reason: String },
    /// The write may take effect at any time, or never.
    #[error("the outcome of the write is unknown: {reason}")]
    Unknown { reason: String },
}

impl WriteError {
    pub fn unknown(reason: impl Into<String>) -> Self {
        WriteError::Unknown { reason: reason.into() }
    }

    /// Whether the write never takes effect.
    pub fn certainly_not_applied(&self) -> bool {
        match self {
            WriteError::Unknown { .. } => false,
            WriteError::NoLeader
            | WriteError::Overloaded
            | WriteError::Unavailable
            | WriteError::OutOfSpace(_)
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
        /// `None`: since the start of the process.
        staleness: Option<Duration>,
    },
    #[error("too many requests are in flight, or this one timed out in the queue")]
    Overloaded,
    #[error("the node is starting or stopping")]
    Unavailable,
    #[error("the store failed: {reason}")]
    Store { reason: String },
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
