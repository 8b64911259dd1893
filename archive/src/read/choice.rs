//! Chooses among the clusters of an archive. It has several after a restore or a recovery.

use vaultdb_kv::backup::are_related;

use super::error::{RestoreError, Target};
use crate::catalog::{Catalog, Point, Unrestorable};
use crate::store::Archive;

#[derive(Debug, Clone)]
pub struct ArchivedCluster {
    pub id: String,
    pub catalog: Catalog,
}

impl ArchivedCluster {
    /// That of its oldest full backup, if it has one: the segments of a recovered cluster may have changes from before it began.
    fn first_ms(&self) -> Option<u64> {
        self.catalog.objects().next().map(|object| object.time_ms)
    }

    /// The highest revision that it is known to have reached, whether that can be restored or not.
    pub(super) fn end(&self) -> Option<Point> {
        self.catalog.objects().max().map(|last| Point { revision: last.revision, time_ms: last.time_ms })
    }

    /// Whether the names of its objects lead to the target.
    pub(super) fn check(&self, target: Target) -> Result<(), Unrestorable> {
        match target {
            Target::Newest => match self.catalog.gaps().pop().filter(|gap| gap.is_open) {
                Some(gap) => Err(Unrestorable::InGap(gap)),
                None => self.catalog.newest().map(drop).ok_or(Unrestorable::Empty),
            },
            Target::Revision(revision) => self.catalog.plan(revision).map(drop),
            Target::Time { unix_ms } => self.catalog.locate(unix_ms).map(drop),
        }
    }

    /// # Errors
    /// Unless the names of its objects lead to the target.
    pub fn require(&self, target: Target) -> Result<(), RestoreError> {
        self.check(target).map_err(self.outside(target))
    }

    pub(super) fn outside(&self, target: Target) -> impl Fn(Unrestorable) -> RestoreError + '_ {
        move |reason| RestoreError::Outside { target, cluster_id: self.id.clone(), reason }
    }
}

/// All clusters or the one that is named, the oldest first. There is at least one.
///
/// # Errors
/// [`RestoreError`].
pub async fn list_clusters(
    archive: &Archive,
    only: Option<&str>,
) -> Result<Vec<ArchivedCluster>, RestoreError> {
    let mut clusters = Vec::new();
    for id in archive.cluster_folders().await? {
        clusters.push(ArchivedCluster { catalog: archive.catalog(&id).await?, id });
    }
    clusters.retain(|cluster| cluster.end().is_some());
    clusters.sort_by_cached_key(ArchivedCluster::first_ms);
    match clusters.is_empty() {
        true => Err(RestoreError::Empty { location: archive.location().to_string() }),
        false => select(clusters, only),
    }
}

pub(super) fn select(
    mut clusters: Vec<ArchivedCluster>,
    only: Option<&str>,
) -> Result<Vec<ArchivedCluster>, RestoreError> {
    let Some(asked) = only else { return Ok(clusters) };
    match clusters.iter().position(|cluster| cluster.id.eq_ignore_ascii_case(asked)) {
        Some(index) => Ok(vec![clusters.swap_remove(index)]),
        None => Err(RestoreError::OtherCluster { asked: asked.to_owned(), found: ids(&clusters) }),
    }
}

/// `clusters` are those of [`list_clusters`].
pub(super) fn choose(clusters: &[ArchivedCluster], target: Target) -> Result<&ArchivedCluster, RestoreError> {
    let youngest = clusters.last().expect("an archive without clusters is refused");
    let is_candidate = |cluster: &&ArchivedCluster| match target {
        // One that went on after the youngest began may be the real one, and the youngest only a trial.
        Target::Newest => {
            !are_related(&cluster.id, &youngest.id)
                || cluster.end().map(|end| end.time_ms) >= youngest.first_ms()
        }
        _ => cluster.check(target).is_ok(),
    };
    let has_begun =
        |cluster: &&ArchivedCluster| !matches!(cluster.check(target), Err(Unrestorable::TooOld(_)));
    let chosen = match clusters.iter().filter(is_candidate).collect::<Vec<_>>()[..] {
        [] => clusters.iter().rfind(has_begun).unwrap_or(&clusters[0]),
        [only] => only,
        ref several => {
            return Err(RestoreError::SeveralClusters { target, found: ids(several.iter().copied()) })
        }
    };
    chosen.require(target).map(|()| chosen)
}

fn ids<'c>(clusters: impl IntoIterator<Item = &'c ArchivedCluster>) -> Vec<String> {
    clusters.into_iter().map(|cluster| cluster.id.clone()).collect()
}
