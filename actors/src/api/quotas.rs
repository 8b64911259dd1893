//! Reads and changes the quotas of the cluster.

use std::time::Instant;

use vaultdb_kv::quota::{Quota, Quotas};
use vaultdb_kv::settings::SettingsChange;
use vaultdb_kv::{unix_ms, Command, Consistency, KeyBounds, ReadError, Revision, TxnError, WriteError};

use super::transactions::{read_history, replicate};
use crate::handle::WorkerHandle;

/// A quota, and what the keys with its prefix take.
pub struct QuotaStatus {
    pub prefix: String,
    pub quota: Quota,
    pub bytes: u64,
    pub keys: u64,
}

impl QuotaStatus {
    /// Returns the used share of the limit that is closer. A limit of 0 counts as reached.
    pub fn used_ratio(&self) -> f64 {
        let ratio = |used: u64, limit: u64| if limit == 0 { 1.0 } else { used as f64 / limit as f64 };
        let limits = [(self.bytes, self.quota.bytes_max), (self.keys, self.quota.keys_max)];
        limits.into_iter().filter_map(|(used, limit)| Some(ratio(used, limit?))).fold(0.0, f64::max)
    }
}

/// As far as this node has applied the log.
pub fn known(worker: &WorkerHandle) -> Quotas {
    worker.state().store().map(|store| store.settings().quotas.clone()).unwrap_or_default()
}

/// Measures the known quotas whose keys are wanted.
pub async fn measure(
    worker: &WorkerHandle,
    is_wanted: impl Fn(&KeyBounds) -> bool,
    deadline: Instant,
) -> Result<Vec<QuotaStatus>, ReadError> {
    let mut measured = Vec::new();
    for (prefix, quota) in known(worker).by_prefix {
        let bounds = KeyBounds::prefix(prefix.as_bytes());
        if is_wanted(&bounds) {
            let size = read_history(worker, Consistency::Stale.into(), deadline, move |history| {
                history.size(&bounds)
            })
            .await?;
            measured.push(QuotaStatus { prefix, quota, bytes: size.bytes, keys: size.keys });
        }
    }
    Ok(measured)
}

/// `None` removes the quota. Returns the revision of the keys, which this does not change, once this node knows the result.
pub async fn set(
    worker: &WorkerHandle,
    prefix: String,
    quota: Option<Quota>,
    deadline: Instant,
) -> Result<Revision, TxnError> {
    let change = SettingsChange::SetQuota { prefix, quota, now_ms: unix_ms() };
    let applied = replicate(worker, Command::ChangeSettings(change.into()), deadline).await?;
    let known = worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await;
    known.map_err(|_| WriteError::unknown("the timeout ended before this node had the new quota"))?;
    Ok(applied.revision)
}
