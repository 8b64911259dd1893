//! Uploads a full backup, in the format of `vaultdb backup save`.

use std::io;
use std::pin::pin;
use std::time::Instant;

use futures::TryStreamExt;
use vaultdb_actors::{Backup, Padding};
use vaultdb_kv::{BackupFormat, Consistency};

use super::target::{Setback, Target, READ_TIMEOUT};
use crate::object::Object;

/// Fixes the revision. It must be the current one at the time in its name, also on a leader that is still applying its log.
pub(super) async fn begin(target: &Target) -> Result<Backup, Setback> {
    // A cluster is at 0 only while it is being founded.
    if target.worker.revision() == 0 {
        return Err(Setback::NotReady);
    }
    Ok(Backup::begin(&target.worker, Consistency::Linearizable.into(), Instant::now() + READ_TIMEOUT).await?)
}

pub(super) async fn upload(target: Target, backup: Backup) -> Result<(), Setback> {
    let (revision, mut writer) = (backup.header.revision, target.writer(Object::of_backup(&backup.header)));
    let pieces = backup.stream(&target.worker, BackupFormat::NEWEST, READ_TIMEOUT, Padding::None);
    let mut pieces = pin!(pieces.map_err(|_| Setback::NotReady)?);
    while let Some(piece) = pieces.try_next().await.map_err(not_read)? {
        writer.write([piece]).await?;
    }
    let object = writer.finish().await?;
    let url = target.archive.url(&target.cluster_id, &object);
    log::info!("full backup of revision {revision} written: {url} ({} bytes)", object.bytes);
    Ok(())
}

fn not_read(error: io::Error) -> Setback {
    Setback::Problem(format!("cannot read the keys for a full backup: {error}"))
}
