//! Finds and verifies the tokens, users and roles of a moment (ADR 39).
//!
//! Invariant: if a state of them is missing from the archive, no other one takes its place.

use vaultdb_kv::backup::{BackupHeader, Piece, SavedCredentials};
use vaultdb_kv::Revision;

use super::error::{RestoreError, Target};
use super::objects::Objects;
use crate::catalog::{Catalog, Point};
use crate::credential_states::{list_states, State};
use crate::error::ArchiveError;
use crate::object::Object;
use crate::store::Archive;

/// The last ones while `revision` was current, and not after the time that was `asked`. `None` if the cluster saved none then.
pub(super) async fn find(
    objects: &Objects,
    catalog: &Catalog,
    asked: Target,
    revision: Revision,
) -> Result<Option<SavedCredentials>, RestoreError> {
    let moment = match asked {
        // They may be ahead of the keys.
        Target::Newest => (Revision::MAX, u64::MAX),
        Target::Revision(_) => (revision, u64::MAX),
        Target::Time { unix_ms } => (revision, unix_ms),
    };
    let has_begun = |object: &Object| (object.revision, object.time_ms) <= moment;
    let states = list_states(&objects.archive, &objects.cluster_id).await?;
    let (earlier, later) =
        states.split_at(states.iter().rposition(|state| has_begun(&state.object)).map_or(0, |at| at + 1));
    let (state, mut newer) = (earlier.last(), None);
    // `vaultdb backup save` adds full backups while no node uploads.
    let full = catalog.objects().filter(|object| object.is_full() && has_begun(object)).last();
    if let Some(&full) = full.filter(|full| state.is_none_or(|state| state.is_named_before(full))) {
        let (header, saved) = read_beginning(objects, full).await.map_err(RestoreError::of(full))?;
        let is_newer = state.is_none_or(|state| state.log_index < header.log_index);
        // The restore judges the header of its own full backup, if there is nothing else.
        let is_only_source = state.is_none() && full.revision <= revision;
        if is_newer && header.omits_credentials() && !is_only_source {
            let revision = full.revision;
            return Err(RestoreError::Credentials(format!(
                "the full backup of revision {revision} lacks them"
            )));
        }
        newer = saved.filter(|_| is_newer);
    }
    let is_exact = newer.is_some() && full.is_some_and(|full| full.revision == revision);
    match (later.first().filter(|next| !is_exact && !next.follows(state)), state) {
        (Some(State { object: Object { revision, time_ms, .. }, .. }), _) => {
            let next = Point { revision: *revision, time_ms: *time_ms };
            Err(RestoreError::Credentials(format!("the archive lacks a change of them before {next}")))
        }
        (None, Some(state)) if newer.is_none() => match read_state(objects, state.object).await {
            Err(cause @ (ArchiveError::Missing { .. } | ArchiveError::Damaged { .. })) => {
                Err(RestoreError::Credentials(cause.to_string()))
            }
            read => Ok(Some(read?)),
        },
        (None, _) => Ok(newer),
    }
}

/// Whether a change of the credentials shows that a revision was still current at the time that was `asked`.
pub(super) async fn show_current(
    archive: &Archive,
    cluster_id: &str,
    revision: Revision,
    asked: Target,
) -> Result<bool, ArchiveError> {
    let Target::Time { unix_ms } = asked else { return Ok(false) };
    let states = list_states(archive, cluster_id).await?;
    Ok(states.iter().any(|state| state.object.revision == revision && state.object.time_ms >= unix_ms))
}

/// Returns one error for each object that is damaged.
pub(super) async fn verify(objects: &Objects) -> Result<Vec<ArchiveError>, ArchiveError> {
    let mut damage = Vec::new();
    for state in list_states(&objects.archive, &objects.cluster_id).await? {
        match read_state(objects, state.object).await {
            // It has expired since the listing.
            Ok(_) | Err(ArchiveError::Missing { .. }) => {}
            Err(error @ ArchiveError::Damaged { .. }) => damage.push(error),
            Err(error) => return Err(error),
        }
    }
    Ok(damage)
}

/// The header and the credentials of a full backup.
pub(super) async fn read_beginning(
    objects: &Objects,
    full: Object,
) -> Result<(BackupHeader, Option<SavedCredentials>), ArchiveError> {
    let mut reader = objects.full(full).await?;
    match (reader.next(&drop).await?, reader.next(&drop).await?) {
        (Some(Piece::Header(header)), Some(Piece::Credentials(saved))) => Ok((header, Some(saved))),
        (Some(Piece::Header(header)), _) => Ok((header, None)),
        _ => unreachable!("a backup begins with its header"),
    }
}

async fn read_state(objects: &Objects, object: Object) -> Result<SavedCredentials, ArchiveError> {
    let (mut reader, mut found) = (objects.full(object).await?, None);
    while let Some(piece) = reader.next(&drop).await? {
        if let Piece::Credentials(saved) = piece {
            found = Some(saved);
        }
    }
    let url = objects.archive.url(&objects.cluster_id, &object);
    found.ok_or(ArchiveError::Damaged { object: url, reason: "it has no credentials".into() })
}
