//! What operators can ask of a cluster that follows another one.

use std::time::Duration;

use hyper::Method;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::json;

use crate::error::{RequestError, WriteError};
use crate::failover::Failover;
use crate::request::Request;

const FOLLOW: &str = "/v1/follow";
const PROMOTE: &str = "/v1/follow/promote";

/// An etcd, or the etcd port of another VaultDB. Not `Debug`, because it has secrets.
#[derive(Clone, Default, Serialize)]
pub struct FollowSource {
    /// The client URLs of its members.
    pub from: Vec<String>,
    /// The authority to trust for `https`, in PEM.
    pub ca: Option<String>,
    /// A client certificate, in PEM.
    pub cert: Option<String>,
    /// Its key, in PEM.
    pub key: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
}

/// From [`crate::Cluster::follow`]. Each answer is a type with the fields that you need.
#[derive(Debug, Clone)]
pub struct Follow {
    nodes: Failover,
}

impl Follow {
    pub(crate) fn new(nodes: &Failover) -> Self {
        Self { nodes: nodes.clone() }
    }

    /// Begins or resumes following, or changes the URLs and credentials. Returns before the first copy is complete.
    pub async fn start<T: DeserializeOwned>(&self, source: &FollowSource) -> Result<T, WriteError> {
        self.nodes.write_idempotent(Request::post(FOLLOW, source)).await
    }

    /// Like [`Follow::start`], and also takes the tokens, users and roles of the source. Needs the grant `admin`.
    pub async fn start_with_credentials<T: DeserializeOwned>(
        &self,
        source: &FollowSource,
    ) -> Result<T, WriteError> {
        let mut body = json!(source);
        body["with_credentials"] = true.into();
        self.nodes.write_idempotent(Request::post(FOLLOW, &body)).await
    }

    /// `GET /v1/follow` of the first node that answers.
    pub async fn status<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        self.nodes.read_json(Request::new(Method::GET, FOLLOW)).await
    }

    /// Makes the cluster take writes. Without `force`, it waits for the source's writers and compares all keys, so allow a long timeout.
    pub async fn promote<T: DeserializeOwned>(&self, force: bool) -> Result<T, WriteError> {
        self.nodes.write_once(Request::post(PROMOTE, &json!({ "force": force }))).await
    }

    /// Promotes without `force`, once no client has written to the source for longer than `writer_period` instead of 10 s.
    pub async fn promote_after<T: DeserializeOwned>(&self, writer_period: Duration) -> Result<T, WriteError> {
        let body = json!({ "writer_period": format!("{}ms", writer_period.as_millis()) });
        self.nodes.write_once(Request::post(PROMOTE, &body)).await
    }

    /// Discards an incomplete first copy. A complete one stays read-only.
    pub async fn stop<T: DeserializeOwned>(&self) -> Result<T, WriteError> {
        self.nodes.write_once(Request::new(Method::DELETE, FOLLOW)).await
    }
}
