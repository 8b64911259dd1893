//! Limits on the keys with a prefix.

use hyper::Method;
use serde::{Deserialize, Serialize};
pub use vaultdb_kv::quota::Quota;

use crate::error::{RequestError, WriteError};
use crate::failover::Failover;
use crate::request::Request;

const QUOTAS: &str = "/v1/quotas";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QuotaList {
    /// In the order of their prefixes.
    pub quotas: Vec<QuotaUsage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUsage {
    pub prefix: String,
    pub bytes: u64,
    pub bytes_max: Option<u64>,
    pub keys: u64,
    pub keys_max: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChanged {
    /// Whether the prefix had a quota before.
    pub existed: bool,
}

/// From [`crate::Cluster::quotas`].
#[derive(Debug, Clone)]
pub struct Quotas {
    pub(crate) nodes: Failover,
    pub(crate) listing: Request,
}

impl Quotas {
    pub(crate) fn listing() -> Request {
        Request::new(Method::GET, QUOTAS)
    }

    /// Operators get all of them, and others those whose keys they may read.
    pub async fn list(&self) -> Result<QuotaList, RequestError> {
        self.nodes.read_json(self.listing.clone()).await
    }

    /// Replaces both limits of the prefix, which must not be empty.
    pub async fn set(&self, prefix: &str, quota: Quota) -> Result<QuotaChanged, WriteError> {
        self.nodes.write_once(set_request(quota).query("prefix", prefix)).await
    }

    /// Replaces both limits of all keys together. The list shows this quota with an empty prefix.
    pub async fn set_for_all_keys(&self, quota: Quota) -> Result<QuotaChanged, WriteError> {
        self.nodes.write_once(set_request(quota).query("all", "true")).await
    }

    pub async fn remove(&self, prefix: &str) -> Result<QuotaChanged, WriteError> {
        self.nodes.write_once(Request::new(Method::DELETE, QUOTAS).query("prefix", prefix)).await
    }

    /// Removes the quota of [`Quotas::set_for_all_keys`], and no other.
    pub async fn remove_for_all_keys(&self) -> Result<QuotaChanged, WriteError> {
        self.nodes.write_once(Request::new(Method::DELETE, QUOTAS).query("all", "true")).await
    }
}

fn set_request(quota: Quota) -> Request {
    Request::json(Method::PUT, QUOTAS, serde_json::to_vec(&quota).expect("numbers are always JSON"))
}
