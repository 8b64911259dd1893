//! Why a step of following did not succeed, sorted by what helps.

use bytes::Bytes;
use thiserror::Error;
use vaultdb_kv::follow::FollowOutcome;
use vaultdb_kv::{ReadError, WriteError};

use crate::source::interface::SourceError;
use crate::source::status::FollowError;

#[derive(Debug, Error)]
pub(super) enum Failure {
    /// A new connection may help.
    #[error("{0}")]
    Unavailable(String),
    /// A new connection may help, or more patience.
    #[error("{0}")]
    Silent(String),
    /// An operator has to change the credentials, here or at the source.
    #[error("{0}")]
    Refused(String),
    /// Only a new copy helps.
    #[error("{0}")]
    Gap(String),
    /// This cluster has to catch up first.
    #[error("{0}")]
    Behind(String),
    /// A new copy helps once the key is gone.
    #[error("{reason}")]
    Oversized { key: Bytes, reason: String },
    /// The source is not the one whose keys this cluster has.
    #[error("{0}")]
    Incompatible(String),
    #[error("{0}")]
    NotApplied(FollowOutcome),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Failure {
    pub fn of_source(url: &str, error: &SourceError) -> Self {
        let reason = format!("{url}: {error}");
        match error {
            SourceError::Unavailable { .. } | SourceError::NoGrpc(_) | SourceError::FutureRevision => {
                Failure::Unavailable(reason)
            }
            SourceError::Refused { .. } | SourceError::PermissionDenied(_) | SourceError::NotEtcd(_) => {
                Failure::Refused(reason)
            }
            SourceError::Compacted => Failure::Gap(reason),
        }
    }

    /// `sign` says how it shows.
    pub fn restored(sign: &str) -> Self {
        Failure::Incompatible(format!(
            "the source was restored or has lost data: {sign}. Follow it with a new cluster, or keep the keys of this \
             one with `vaultdb follow promote --force`"
        ))
    }
}

impl From<Failure> for FollowError {
    fn from(failure: Failure) -> Self {
        let reason = failure.to_string();
        match failure {
            Failure::Unavailable(_) | Failure::Silent(_) => FollowError::SourceUnavailable { reason },
            Failure::Refused(_) => FollowError::BadSource { reason },
            Failure::Gap(_)
            | Failure::Behind(_)
            | Failure::Oversized { .. }
            | Failure::Incompatible(_)
            | Failure::NotApplied(_) => FollowError::Conflict { reason },
            Failure::Read(error) => error.into(),
            Failure::Write(error) => error.into(),
        }
    }
}

/// A key as messages show it.
pub(super) fn quoted(key: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 256;
    let rest = if key.len() > SHOWN_BYTES_MAX { "…" } else { "" };
    format!("\"{}{rest}\"", key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}
