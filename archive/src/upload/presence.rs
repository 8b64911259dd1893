//! Tells an archive that is new from one that has vanished, such as a share that is not mounted (ADR 35).
//!
//! Invariant: a cluster begins an archive only once, unless an operator names it again.

use std::time::{Duration, Instant};

use vaultdb_actors::settings::{has_begun_archive, record_archive, unrecorded_archive};
use vaultdb_kv::Consistency;

use super::target::{Setback, Target, READ_TIMEOUT};
use crate::error::ArchiveError;

/// The uploads wait for the record, so its time is short.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks that the cluster may write to the archive.
pub(super) async fn check(Target { worker, archive, cluster_id, .. }: &Target) -> Result<(), Setback> {
    // A node that lags may not know of the first backup yet. It asks before it lists, because that backup may be under way.
    if !has_begun_archive(worker) {
        worker.local_read_barrier(Consistency::Linearizable.into(), Instant::now() + READ_TIMEOUT).await?;
    }
    let has_begun = has_begun_archive(worker);
    match archive.check_owner(cluster_id).await? {
        false if has_begun => Err(ArchiveError::Vanished { location: archive.location().to_string() }.into()),
        _ => Ok(()),
    }
}

/// Makes the cluster remember its archive, in which the caller has just listed a full backup.
pub(super) async fn record(Target { worker, archive, .. }: &Target) {
    let location = unrecorded_archive(worker).filter(|location| **location == archive.location().to_string());
    if let Some(location) = location {
        // After a failure, the next round lists and records again.
        let _ = record_archive(worker, location, Instant::now() + RECORD_TIMEOUT).await;
    }
}
