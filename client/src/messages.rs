//! The JSON that nodes exchange, as far as callers need it. Unknown fields are ignored.

use std::ops::Not;

use serde::{Deserialize, Serialize};
use vaultdb_kv::{Grants, NodeId, Revision, Versions};

/// Answer to `GET /status`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Status {
    pub node: NodeStatus,
    pub cluster: ClusterStatus,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NodeStatus {
    pub name: String,
    /// `None` until the node has joined a cluster.
    pub id: Option<NodeId>,
    /// HTTP address.
    pub haddr: String,
    /// Raft address.
    pub raddr: String,
    pub uptime_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClusterStatus {
    /// Empty until the node has joined a cluster.
    pub id: String,
    /// The cluster version: see [`vaultdb_kv::version`].
    pub version: u32,
}

/// Body of `POST /join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct JoinRequest {
    #[serde(rename = "id")]
    pub name: String,
    /// Raft address.
    pub addr: String,
    pub http_addr: String,
    /// Identifies the data directory, so that a repeated request gets the same node id.
    pub instance: Option<String>,
    /// Whether the node stays a learner.
    pub learner: bool,
    /// The cluster versions that the node supports.
    pub versions: Versions,
}

/// Answer to `POST /join`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct JoinResponse {
    pub cluster_id: String,
    pub id: NodeId,
}

/// Answer to a write of keys.
#[derive(Deserialize)]
pub(crate) struct Written {
    pub(crate) revision: Revision,
}

/// Answer to `DELETE /v1/kv/{key}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deleted {
    /// Whether the key existed.
    pub deleted: bool,
    pub revision: Revision,
}

/// Body of `POST /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NewToken {
    pub name: String,
    /// An empty prefix is refused.
    #[serde(flatten)]
    pub grants: Grants,
    /// Whether the token may read all keys.
    #[serde(skip_serializing_if = "Not::not")]
    pub read_all: bool,
    /// Whether the token may write and read all keys.
    #[serde(skip_serializing_if = "Not::not")]
    pub write_all: bool,
    /// Whether a `*` in a prefix is meant as that character. Otherwise such a prefix is refused.
    #[serde(skip_serializing_if = "Not::not")]
    pub literal: bool,
    /// Such as `24h`. `None`: as long as the kind of token allows.
    pub ttl: Option<String>,
    /// Whether the token takes the name of an existing one. Without grants, it gets those of that token.
    #[serde(skip_serializing_if = "Not::not")]
    pub replace: bool,
    /// For how long the replaced token stays valid, such as `10m`. The default is an hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlap: Option<String>,
}

/// Its answer.
#[derive(Serialize, Deserialize)]
pub struct CreatedToken {
    pub token: String,
    /// For new nodes, if the token lets them join.
    pub join_token: Option<String>,
}

/// The answer if a certificate was asked for, too.
#[derive(Deserialize)]
#[non_exhaustive]
pub struct CertifiedToken {
    #[serde(flatten)]
    pub created: CreatedToken,
    pub certificate: ClientCertificate,
}

/// What [`crate::tls::trust_authority_as`] takes, in PEM. It stands for one token, and ends with it.
#[derive(Serialize, Deserialize)]
pub struct ClientCertificate {
    /// By which the client recognises the nodes.
    pub ca: String,
    pub cert: String,
    pub key: String,
}

/// An access token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    pub name: String,
    #[serde(flatten)]
    pub grants: Grants,
    /// Unix time; `None` if it never expires.
    pub expires_ms: Option<u64>,
    /// The Unix time until which a token that this one has replaced stays valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlap_until_ms: Option<u64>,
}

/// Answer to `GET /v1/tokens`.
#[derive(Deserialize)]
pub(crate) struct TokenList {
    pub(crate) tokens: Vec<TokenInfo>,
}
