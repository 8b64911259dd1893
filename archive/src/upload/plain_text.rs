//! Keeps plain text out of an encrypted archive.
//!
//! The archive itself tells, so this also holds for a cluster that has no replicated settings yet, or was restored without them.

use super::target::{Setback, Target};
use super::tip::Tip;
use crate::error::ArchiveError;
use crate::object::Folder;

pub(super) async fn check(target: &Target, tip: Option<Tip>) -> Result<(), Setback> {
    let Target { archive, options, .. } = target;
    if !options.recipients.is_empty() || options.may_end_encryption {
        return Ok(());
    }
    let is_encrypted = match tip {
        Some(tip) => tip.full.is_encrypted || tip.last.is_encrypted,
        None => has_encrypted_cluster(target).await?,
    };
    if is_encrypted {
        return Err(Setback::Problem(format!(
            "{} is encrypted, and this node has no recipient, so it uploads nothing: give the public key with \
             `vaultdb config set backup_recipient KEY` or --backup-recipient, or allow plain text with \
             `vaultdb config set backup_recipient off`",
            archive.location()
        )));
    }
    Ok(())
}

async fn has_encrypted_cluster(Target { archive, .. }: &Target) -> Result<bool, ArchiveError> {
    for id in archive.cluster_folders().await? {
        let newest = match archive.list(&id, Folder::Full, 0).await?.pop() {
            // Segments do not wait for the first full backup.
            None => archive.list(&id, Folder::Changes, 0).await?.pop(),
            full => full,
        };
        if newest.is_some_and(|object| object.is_encrypted) {
            return Ok(true);
        }
    }
    Ok(false)
}
