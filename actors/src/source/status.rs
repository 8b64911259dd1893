//! What operators are told about following: its state, the result of a promotion, and errors.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::{ReadError, Revision, WriteError};

/// A promotion notices a client that writes to the source this often, unless it is told another period. Kubernetes renews the
/// leases of its nodes at this rate.
pub const WRITER_PERIOD: Duration = Duration::from_secs(10);
/// The wait has to fit into one request.
pub const WRITER_PERIOD_MAX: Duration = Duration::from_secs(50);

/// One node's view, from memory, and the response to `GET /v1/follow`. It has no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FollowStatus {
    pub phase: Phase,
    /// The URLs of the source.
    pub source: Vec<String>,
    /// Of this node's store.
    pub revision: Revision,
    /// The latest that this node has heard of; `None` if it has not reached the source since it started.
    pub source_revision: Option<Revision>,
    /// `None` if unknown: this node does not reach the source.
    pub lag_revisions: Option<u64>,
    /// This node has all that the source wrote longer ago. Grows while the source is unreachable. `None` if unknown.
    #[serde(rename = "lag_seconds", with = "seconds", default)]
    pub lag: Option<Duration>,
    /// While copying.
    pub copied_keys: Option<u64>,
    /// While copying.
    pub source_keys: Option<u64>,
    /// Whether this node has compared all keys with the source, so that a promotion on it need not.
    pub compared: Option<bool>,
    /// What keeps this cluster from following. After a promotion: that the former source is still written to.
    pub problem: Option<String>,
    /// If this cluster takes the tokens, users and roles of the source. It may name them, so only operators see it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<CredentialStatus>,
}

impl FollowStatus {
    /// The status of a node that follows no source.
    pub(crate) fn none() -> Self {
        Self { compared: Some(false), ..Self::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialStatus {
    pub taken: bool,
    pub missing: Vec<String>,
}

/// The response to `POST /v1/follow/promote`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// Of the cluster after the promotion.
    pub revision: Revision,
    /// The last revision that came from the source.
    pub followed_revision: Revision,
    /// The latest revision of the source that this node has heard of. If it is above `followed_revision`, those between are
    /// missing. After a forced promotion, later ones may be missing, too.
    pub source_revision: Option<Revision>,
    /// [`FollowStatus::lag`] at a forced promotion; zero otherwise.
    #[serde(rename = "lag_seconds", with = "seconds", default)]
    pub lag: Option<Duration>,
    /// `None` if the promotion was forced.
    pub compared_keys: Option<u64>,
    pub leases: u64,
}

/// Nothing was changed, unless a [`WriteError`] says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FollowError {
    /// The request is wrong: the source refuses the credentials, is this cluster, or follows it.
    #[error("{reason}")]
    BadSource { reason: String },
    /// The state of this cluster or of the source does not allow it. The reason names what has to change first.
    #[error("{reason}")]
    Conflict { reason: String },
    /// A retry may help.
    #[error("the source is unavailable: {reason}")]
    SourceUnavailable { reason: String },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Encodes a duration as seconds, to the millisecond.
mod seconds {
    use std::time::Duration;

    use serde::{de, Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(time: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        time.map(|time| time.as_millis() as f64 / 1_000.0).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        let seconds = Option::deserialize(deserializer)?;
        seconds.map(Duration::try_from_secs_f64).transpose().map_err(de::Error::custom)
    }
}
