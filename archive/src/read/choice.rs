//! Chooses among the lines of history of an archive. It has several after a restore, a recovery, or a rollback of disks.
//!
//! Invariant: a line is chosen only if no other one can have the target. Names do not tell the real cluster from a trial.

use super::error::{RestoreError, Target};
use crate::catalog::{Catalog, Point, Unrestorable};
use crate::line::{cluster_of, line_of};
use crate::store::Archive;

/// One line of history.
#[derive(Debug, Clone)]
pub struct ArchivedCluster {
    /// Its folder: see [`cluster_of`] and [`line_of`].
    pub id: String,
    pub catalog: Catalog,
}

impl ArchivedCluster {
    /// What `--cluster` takes for this line among `all`. The id alone stands for every line of its cluster.
    pub fn name(&self, all: &[Self]) -> String {
        match all.iter().any(|other| other.id != self.id && self.has_cluster_of(other)) {
            true => self.numbered(),
            false => self.id.clone(),
        }
    }

    fn numbered(&self) -> String {
        format!("{}.{}", cluster_of(&self.id), line_of(&self.id))
    }

    fn has_cluster_of(&self, other: &Self) -> bool {
        cluster_of(&self.id) == cluster_of(&other.id)
    }

    /// Its oldest full backup, if it has one: the segments of a recovered cluster may have changes from before it began.
    fn first(&self) -> Option<Point> {
        self.catalog.objects().next().map(|first| Point { revision: first.revision, time_ms: first.time_ms })
    }

    /// Whether it came after the other one, by what no clock can change.
    pub(super) fn is_younger_than(&self, other: &Self) -> bool {
        match self.has_cluster_of(other) {
            true => line_of(&self.id) > line_of(&other.id),
            false => self.first().map(|first| first.revision) > other.first().map(|first| first.revision),
        }
    }

    /// Whether the target may be a state of this line, even one that it cannot restore.
    fn may_have(&self, target: Target, all: &[Self]) -> bool {
        match target {
            Target::Newest => true,
            // It has had all revisions of its cluster, also those before its first backup.
            Target::Revision(revision) => {
                let mut firsts =
                    all.iter().filter(|other| self.has_cluster_of(other)).filter_map(Self::first);
                firsts.any(|first| first.revision <= revision)
                    && self.end().is_some_and(|end| revision <= end.revision)
            }
            // After its last change it may have been idle, and before its first backup the retention may have removed the time.
            Target::Time { unix_ms } => {
                let has_begun =
                    |line: &Self| line.catalog.objects().any(|object| object.beginning().1 <= unix_ms);
                has_begun(self) || all.iter().any(|other| has_begun(other) && !self.is_younger_than(other))
            }
        }
    }

    /// The highest revision that it is known to have reached, whether that can be restored or not.
    pub(super) fn end(&self) -> Option<Point> {
        // A full backup comes after the changes of its revision, whatever the clock has shown.
        let last =
            self.catalog.objects().max_by_key(|object| (object.revision, object.is_full(), object.time_ms));
        last.map(|last| Point { revision: last.revision, time_ms: last.time_ms })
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

/// All lines or those that are named, the oldest first. There is at least one.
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
    clusters.sort_by_cached_key(|cluster| cluster.first().map(|first| (first.time_ms, line_of(&cluster.id))));
    match clusters.is_empty() {
        true if archive.is_object().await => {
            Err(RestoreError::OneObject { location: archive.location().to_string() })
        }
        true => Err(RestoreError::Empty { location: archive.location().to_string() }),
        false => select(clusters, only),
    }
}

pub(super) fn select(
    mut clusters: Vec<ArchivedCluster>,
    only: Option<&str>,
) -> Result<Vec<ArchivedCluster>, RestoreError> {
    let Some(asked) = only else { return Ok(clusters) };
    let is_asked = |line: &ArchivedCluster| {
        [cluster_of(&line.id), &line.numbered()].iter().any(|name| name.eq_ignore_ascii_case(asked))
    };
    if !clusters.iter().any(is_asked) {
        let found = clusters.iter().map(|line| line.name(&clusters)).collect();
        return Err(RestoreError::OtherCluster { asked: asked.to_owned(), found });
    }
    clusters.retain(is_asked);
    Ok(clusters)
}

/// `all` are those of [`list_clusters`].
pub(super) fn choose(all: &[ArchivedCluster], target: Target) -> Result<&ArchivedCluster, RestoreError> {
    let has_begun = |line: &&ArchivedCluster| !matches!(line.check(target), Err(Unrestorable::TooOld(_)));
    let chosen = match all.iter().filter(|line| line.may_have(target, all)).collect::<Vec<_>>()[..] {
        // The nearest one explains the refusal.
        [] => all.iter().rfind(has_begun).unwrap_or(&all[0]),
        [only] => only,
        ref several => {
            let found = several.iter().map(|line| describe(line, all)).collect();
            return Err(RestoreError::SeveralClusters { target, found });
        }
    };
    match chosen.check(target) {
        // The plan refuses an ambiguous time, once it has read the exact revisions.
        Ok(()) | Err(Unrestorable::Ambiguous(_)) => Ok(chosen),
        Err(reason) => Err(chosen.outside(target)(reason)),
    }
}

fn describe(line: &ArchivedCluster, all: &[ArchivedCluster]) -> String {
    let (name, spans) = (line.name(all), line.catalog.spans());
    match spans.first().zip(spans.last()) {
        Some((oldest, newest)) => format!("  --cluster {name}: {} to {}", oldest.first, newest.last),
        None => format!("  --cluster {name}: no full backup"),
    }
}
