//! The types of leases, of keys that end with them, and of locks.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vaultdb_kv::{LeaseId, Revision};

/// When a key or a lock ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// With a new lease that has this time to live.
    Ttl(Duration),
    Lease(LeaseId),
}

impl Expiry {
    pub(crate) fn field(self) -> (&'static str, String) {
        match self {
            Expiry::Ttl(ttl) => ("ttl", format!("{}us", ttl.as_micros())),
            Expiry::Lease(lease) => ("lease", lease.to_string()),
        }
    }
}

/// Unless it is revoked, it lives for at least `ttl_ms` from the start of the call that returned it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Lease {
    #[serde(rename = "lease")]
    pub id: LeaseId,
    pub ttl_ms: u64,
}

/// The answer to a write of a key that expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedWrite {
    pub revision: Revision,
    pub lease: LeaseId,
}

/// It is held until it is released or its lease ends. Nothing renews the lease for you.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Lock {
    pub lease: LeaseId,
    /// Higher than that of every earlier holder.
    pub fence: Revision,
}

/// Who holds a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolder {
    /// It is `None` if an ordinary key is in the way.
    pub lease: Option<LeaseId>,
    pub fence: Revision,
    /// The text that it has given.
    pub holder: String,
}

/// The part of `GET /v1/locks/{name}` that only a lock with a holder has.
#[derive(Deserialize)]
pub(crate) struct LockState {
    #[serde(flatten)]
    pub(crate) holder: Option<LockHolder>,
}
