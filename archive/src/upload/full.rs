//! Uploads a full backup, in the format of `vaultdb backup save`.

use std::io;
use std::pin::pin;
use std::time::Instant;

use futures::TryStreamExt;
use vaultdb_actors::{quotas, settings, Backup, Measure, Padding, UsageRequest};
use vaultdb_kv::backup::Protection;
use vaultdb_kv::{unix_ms, Consistency};

use super::presence;
use super::target::{Setback, Target, READ_TIMEOUT};
use crate::object::Object;
use crate::store::estimate_bytes;

/// Changes of quotas within this time share a full backup. It also covers their way through the log.
const QUOTAS_SETTLE_MS: u64 = 5_000;

/// Whether the quotas have changed since a full backup. No other object has them.
pub(super) fn has_old_quotas(target: &Target, full: Object) -> bool {
    let changed_ms = quotas::known(&target.worker).changed_ms;
    changed_ms > 0 && (full.time_ms + 1..=unix_ms()).contains(&changed_ms.saturating_add(QUOTAS_SETTLE_MS))
}

/// Fixes the revision. It must be the current one at the time in its name, also on a leader that is still applying its log.
pub(super) async fn begin(target: &Target) -> Result<Backup, Setback> {
    // A cluster is at 0 only while it is being founded.
    if target.worker.revision() == 0 {
        return Err(Setback::NotReady);
    }
    Ok(Backup::begin(&target.worker, Consistency::Linearizable.into(), Instant::now() + READ_TIMEOUT).await?)
}

pub(super) async fn upload(target: Target, backup: Backup) -> Result<(), Setback> {
    let object = Object { bytes: expected_bytes(&target).await, ..Object::of_backup(&backup.header) };
    let (revision, mut writer) = (object.revision, target.writer(object));
    let backup = backup.with_credentials(Protection::Open);
    let pieces = backup.stream(&target.worker, READ_TIMEOUT, Padding::None);
    let mut pieces = pin!(pieces.map_err(|_| Setback::NotReady)?);
    while let Some(piece) = pieces.try_next().await.map_err(not_read)? {
        writer.write([piece]).await?;
    }
    // The archive may have vanished since it was listed, and this object would begin it again.
    if settings::has_begun_archive(&target.worker) {
        presence::check(&target).await?;
    }
    let object = writer.finish().await?;
    let url = target.archive.url(&target.cluster_id, &object);
    log::info!("full backup of revision {revision} written: {url} ({} bytes)", object.bytes);
    Ok(())
}

/// From the sums that the store keeps, without a scan.
async fn expected_bytes(target: &Target) -> u64 {
    let (prefix, separator) = Default::default();
    let request = UsageRequest {
        prefix,
        separator,
        largest_by: Measure::Bytes,
        parts_max: 1,
        window_ms: 0,
        scan_bytes_max: 0,
    };
    let report = target.history(move |history| history.usage(&request, unix_ms())).await;
    report.map_or(0, |report| estimate_bytes(report.size.keys, report.size.bytes))
}

fn not_read(error: io::Error) -> Setback {
    Setback::Problem(format!("cannot read the keys for a full backup: {error}"))
}
