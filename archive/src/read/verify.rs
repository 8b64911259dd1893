//! Reads every object that a restore of any moment could need, and checks that they belong to one history.

use std::sync::Arc;

use super::choice::ArchivedCluster;
use super::credentials;
use super::joints::Joints;
use super::objects::{Objects, Prefetch};
use crate::catalog::Catalog;
use crate::encryption::Identities;
use crate::error::ArchiveError;
use crate::object::Object;
use crate::segment::SegmentReader;
use crate::store::Archive;

#[derive(Debug)]
pub struct Verified {
    /// With the objects that are intact.
    pub cluster: ArchivedCluster,
    /// One for each of the others.
    pub damage: Vec<ArchiveError>,
}

/// `progress` gets numbers of bytes, which add up to about those of the cluster's objects.
///
/// # Errors
/// Those of the store and the key. Damage is a result.
pub async fn verify(
    archive: &Archive,
    identities: &Identities,
    ArchivedCluster { id, catalog }: ArchivedCluster,
    progress: impl Fn(u64),
) -> Result<Verified, ArchiveError> {
    let objects = Arc::new(Objects {
        archive: archive.clone(),
        cluster_id: id.clone(),
        identities: identities.clone(),
    });
    let (fulls, segments): (Vec<Object>, Vec<_>) = catalog.objects().partition(|found| found.is_full());
    let (mut intact, mut damage, mut has_lost_any) = (Vec::new(), Vec::new(), false);
    let mut note = |object, read| {
        match read {
            Ok(()) => intact.push(object),
            Err(ArchiveError::Missing { .. }) => has_lost_any = true,
            Err(error @ (ArchiveError::Damaged { .. } | ArchiveError::TwoHistories { .. })) => {
                damage.push(error)
            }
            Err(error) => return Err(error),
        }
        Ok(())
    };
    let mut joints = Joints::between(&objects, catalog.objects());
    for full in fulls {
        note(full, read_full(&objects, full, &mut joints, &progress).await)?;
    }
    let mut segments = Prefetch::new(&objects, &segments);
    while let Some((segment, opened)) = segments.next().await {
        note(segment, read_segment(segment, opened, &mut joints).await)?;
        progress(segment.bytes);
    }
    damage.extend(credentials::verify(&objects).await?);
    if has_lost_any {
        // Retention has run since the listing. What it has removed after it was read must not look like the beginning of a gap.
        let mut remaining: Vec<Object> = archive.catalog(&id).await?.objects().copied().collect();
        remaining.sort_unstable();
        intact.retain(|object| remaining.binary_search(object).is_ok());
    }
    Ok(Verified { cluster: ArchivedCluster { id, catalog: Catalog::new(intact) }, damage })
}

async fn read_full(
    objects: &Objects,
    full: Object,
    joints: &mut Joints<'_>,
    progress: &impl Fn(u64),
) -> Result<(), ArchiveError> {
    let mut reader = objects.full(full).await?;
    while let Some(piece) = reader.next(progress).await? {
        joints.piece(full, &piece)?;
    }
    Ok(())
}

async fn read_segment(
    segment: Object,
    opened: Result<SegmentReader, ArchiveError>,
    joints: &mut Joints<'_>,
) -> Result<(), ArchiveError> {
    let mut reader = opened?;
    joints.begin(segment);
    while let Some(changes) = reader.next().await? {
        joints.changes(segment, &changes)?;
    }
    joints.end(segment)
}
