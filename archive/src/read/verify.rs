//! Reads every object that a restore of any moment could need.

use std::sync::Arc;

use super::choice::ArchivedCluster;
use super::objects::{Objects, Prefetch};
use crate::catalog::Catalog;
use crate::encryption::Identities;
use crate::error::ArchiveError;
use crate::object::{Kind, Object};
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
    let (fulls, segments): (Vec<Object>, Vec<_>) =
        catalog.objects().partition(|found| found.kind == Kind::Full);
    let (mut intact, mut damage, mut has_lost_any) = (Vec::new(), Vec::new(), false);
    let mut note = |object, read| {
        match read {
            Ok(()) => intact.push(object),
            Err(ArchiveError::Missing { .. }) => has_lost_any = true,
            Err(error @ ArchiveError::Damaged { .. }) => damage.push(error),
            Err(error) => return Err(error),
        }
        Ok(())
    };
    for full in fulls {
        note(full, read_full(&objects, full, &progress).await)?;
    }
    let mut segments = Prefetch::new(&objects, &segments);
    while let Some((segment, opened)) = segments.next().await {
        note(segment, read_segment(opened).await)?;
        progress(segment.bytes);
    }
    if has_lost_any {
        // Retention has run since the listing. What it has removed after it was read must not look like the beginning of a gap.
        let mut remaining: Vec<Object> = archive.catalog(&id).await?.objects().copied().collect();
        remaining.sort_unstable();
        intact.retain(|object| remaining.binary_search(object).is_ok());
    }
    Ok(Verified { cluster: ArchivedCluster { id, catalog: Catalog::new(intact) }, damage })
}

async fn read_full(objects: &Objects, full: Object, progress: &impl Fn(u64)) -> Result<(), ArchiveError> {
    let mut reader = objects.full(full).await?;
    while reader.next(progress).await?.is_some() {}
    Ok(())
}

async fn read_segment(opened: Result<SegmentReader, ArchiveError>) -> Result<(), ArchiveError> {
    let mut reader = opened?;
    while reader.next().await?.is_some() {}
    Ok(())
}
