//! The state at one moment, as the steps of a restore: a full backup, then the changes up to that moment.
//!
//! Invariant: [`RestoreStep::Complete`] is sent only after the last change of the revision, and after no later one.

use std::sync::Arc;

use tokio::sync::mpsc::Sender;
use vaultdb_kv::backup::{are_related, BackupHeader, Piece, RestoreStep, SavedCredentials};
use vaultdb_kv::credentials::Credential;
use vaultdb_kv::{version, ClusterSecrets, Lease, Revision, Ttl};

use super::choice::{choose, list_clusters, select, ArchivedCluster};
use super::credentials;
use super::error::{RestoreError, Target};
use super::joints::Joints;
use super::objects::{Objects, Prefetch};
use super::trail::Trail;
use crate::catalog::{Located, Plan, Point, Unrestorable};
use crate::encryption::Identities;
use crate::error::ArchiveError;
use crate::line::cluster_of;
use crate::object::Object;
use crate::store::Archive;

/// After each one, the restore begins again.
const AVOIDED_MAX: usize = 16;

#[derive(Debug)]
pub struct Source {
    objects: Arc<Objects>,
    cluster: ArchivedCluster,
    /// The related lines that came after it.
    later: Vec<ArchivedCluster>,
    asked: Target,
    /// A revision as soon as that is known, so that no other one takes its place when objects are avoided.
    target: Target,
    end: Point,
    avoided: usize,
}

impl Source {
    /// Reads only names. `cluster_id` is needed if several lines of history may have the target.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub async fn choose(
        archive: Archive,
        identities: Identities,
        cluster_id: Option<&str>,
        target: Target,
    ) -> Result<Self, RestoreError> {
        let clusters = list_clusters(&archive, None).await?;
        let (lines, asked) = (select(clusters.clone(), cluster_id)?, target);
        let (cluster, target) = match choose(&lines, asked) {
            Err(RestoreError::Outside {
                cluster_id: ref id, reason: Unrestorable::TooNew(newest), ..
            }) if credentials::show_current(&archive, id, newest.revision, asked).await? => {
                let line = lines.iter().find(|line| line.id == *id).expect("the error names one of them");
                (line.clone(), Target::Revision(newest.revision))
            }
            chosen => (chosen?.clone(), asked),
        };
        let related =
            clusters.iter().filter(|line| are_related(cluster_of(&line.id), cluster_of(&cluster.id)));
        let ends = related.clone().filter_map(ArchivedCluster::end);
        let end = ends.max_by_key(|end| end.revision).expect("a cluster is related to itself");
        let later = related.filter(|line| line.is_younger_than(&cluster)).cloned().collect();
        let objects = Arc::new(Objects { archive, cluster_id: cluster.id.clone(), identities });
        Ok(Self { objects, cluster, later, asked, target, end, avoided: 0 })
    }

    /// The highest revision that the cluster, its ancestors or its descendants are known to have used.
    pub fn end(&self) -> Point {
        self.end
    }

    /// May read segments, to find the revision of a time.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub async fn plan(&mut self) -> Result<Plan, RestoreError> {
        let (catalog, outside) = (&self.cluster.catalog, self.cluster.outside(self.asked));
        let revision = match self.target {
            Target::Newest => catalog.newest().ok_or(Unrestorable::Empty).map_err(&outside)?.revision,
            Target::Revision(revision) => revision,
            Target::Time { unix_ms } => match (catalog.locate(unix_ms), catalog.candidates(unix_ms)) {
                (Ok(located), _) => self.revision_at(located, unix_ms).await?,
                (Err(Unrestorable::Ambiguous(_)), Some([first, last])) => {
                    let exact =
                        [self.revision_at(first, unix_ms).await?, self.revision_at(last, unix_ms).await?];
                    return Err(outside(Unrestorable::Ambiguous(exact)));
                }
                (Err(reason), _) => return Err(outside(reason)),
            },
        };
        self.target = Target::Revision(revision);
        catalog.plan(revision).map_err(outside)
    }

    async fn revision_at(&self, located: Located, unix_ms: u64) -> Result<Revision, RestoreError> {
        let (segment, at_least) = match located {
            Located::At(revision) => return Ok(revision),
            Located::Within { segment, at_least } => (segment, at_least),
        };
        let failed = RestoreError::of(segment);
        let mut reader = self.objects.clone().segment(segment).await.map_err(failed)?;
        while let Some(changes) = reader.next().await.map_err(failed)? {
            if let Some(later) = changes.events.iter().find(|event| event.time_ms > unix_ms) {
                return Ok(at_least.max(later.revision - 1));
            }
        }
        Ok(segment.revision)
    }

    /// The tokens, users and roles of the plan's moment, or else the `newest` ones. `None` if the archive has none.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub async fn credentials(
        &self,
        plan: &Plan,
        newest: bool,
    ) -> Result<Option<SavedCredentials>, RestoreError> {
        let asked = if newest { Target::Newest } else { self.asked };
        credentials::find(&self.objects, &self.cluster.catalog, asked, plan.revision).await
    }

    /// Checks that no later line has other tokens, users or roles than `own`. It may be the real cluster, which has revoked some, or a
    /// drill. Those that cannot be read count as others.
    ///
    /// # Errors
    /// [`RestoreError::LaterCredentials`], and those of the store.
    pub async fn check_later_credentials(
        &self,
        own: &SavedCredentials,
        secrets: Option<&ClusterSecrets>,
    ) -> Result<(), RestoreError> {
        let records = |saved: &SavedCredentials| {
            saved.open(secrets).ok().flatten().map(|tokens| Vec::from_iter(Credential::all(&tokens)))
        };
        // The restore refuses those that it cannot open.
        let Some(own) = records(own) else { return Ok(()) };
        for line in &self.later {
            let objects = Objects { cluster_id: line.id.clone(), ..Objects::clone(&self.objects) };
            // No revision of that line is restored, so even its only full backup must have credentials.
            let is_equal = match credentials::find(&objects, &line.catalog, Target::Newest, 0).await {
                Ok(later) => later.is_none_or(|later| records(&later).as_ref() == Some(&own)),
                Err(error @ RestoreError::Archive(ArchiveError::Store { .. })) => return Err(error),
                Err(_) => false,
            };
            if !is_equal {
                return Err(RestoreError::LaterCredentials { later: line.id.clone() });
            }
        }
        Ok(())
    }

    /// Reads the header of the plan's full backup.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub async fn header(&self, plan: &Plan) -> Result<BackupHeader, RestoreError> {
        let beginning = credentials::read_beginning(&self.objects, plan.full).await;
        Ok(beginning.map_err(RestoreError::of(plan.full))?.0)
    }

    /// Makes the next plan do without an object that is [`RestoreError::Unreadable`].
    ///
    /// # Errors
    /// [`RestoreError::Lost`], if no other objects lead to the moment.
    pub fn avoid(&mut self, object: &Object, cause: ArchiveError) -> Result<(), RestoreError> {
        self.cluster.catalog = self.cluster.catalog.without(object);
        self.avoided += 1;
        match self.cluster.check(self.target) {
            Err(rest) => Err(RestoreError::Lost { cause, rest }),
            Ok(()) if self.avoided > AVOIDED_MAX => Err(cause.into()),
            Ok(()) => Ok(()),
        }
    }

    /// Returns the moment, or `None` if `steps` was closed before. `progress` gets numbers of bytes, which add up to about those of
    /// the plan's objects.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub async fn send(
        &self,
        plan: &Plan,
        steps: Sender<RestoreStep>,
        progress: impl Fn(u64),
    ) -> Result<Option<Point>, RestoreError> {
        let send_all = async {
            let send = async |step| drop(steps.send(step).await);
            let failed = RestoreError::of(plan.full);
            let mut joints = Joints::between(&self.objects, plan.segments.iter().chain([&plan.full]));
            let mut full = self.objects.full(plan.full).await.map_err(failed)?;
            while let Some(mut piece) = full.next(&progress).await.map_err(failed)? {
                joints.piece(plan.full, &piece)?;
                if let (Piece::Header(header), false) = (&mut piece, plan.segments.is_empty()) {
                    // The history may have begun right after the backup, and with it leases and the versions of keys.
                    header.cluster_version = header.cluster_version.max(version::HISTORY);
                }
                send(RestoreStep::Backup(piece)).await;
            }
            let time_ms = self.send_changes(plan, joints, &send, &progress).await?;
            Ok(Some(Point { revision: plan.revision, time_ms }))
        };
        let sent: Result<_, RestoreError> = tokio::select! {
            biased;
            () = steps.closed() => Ok(None),
            sent = send_all => sent,
        };
        let Some(moment) = sent? else { return Ok(None) };
        Ok(steps.send(RestoreStep::Complete).await.ok().map(|()| moment))
    }

    /// Prepares to read the recorded changes of the chosen line, newest first.
    pub fn into_trail(self) -> Trail {
        Trail { objects: self.objects, catalog: self.cluster.catalog }
    }

    /// Returns the time of the last change, or else that of the full backup.
    async fn send_changes(
        &self,
        plan: &Plan,
        mut joints: Joints<'_>,
        send: &impl AsyncFn(RestoreStep),
        progress: &impl Fn(u64),
    ) -> Result<u64, RestoreError> {
        let (mut reached, mut time_ms) = (plan.full.revision, plan.full.time_ms);
        let mut segments = Prefetch::new(&self.objects, &plan.segments);
        while let Some((segment, opened)) = segments.next().await {
            let failed = RestoreError::of(segment);
            let mut reader = opened.map_err(failed)?;
            joints.begin(segment);
            loop {
                let Some(mut changes) = reader.next().await.map_err(failed)? else {
                    break joints.end(segment)?;
                };
                joints.changes(segment, &changes)?;
                let is_past = changes.events.last().is_some_and(|last| last.revision > plan.revision);
                changes.events.retain(|event| (reached + 1..=plan.revision).contains(&event.revision));
                time_ms = changes.events.last().map_or(time_ms, |last| last.time_ms);
                changes.leases.retain(|lease| !is_stand_in(lease));
                send(RestoreStep::Leases(changes.leases)).await;
                let attributed = changes.events.into_iter().map(|event| {
                    let attribution = event.attribution();
                    (event.into(), attribution)
                });
                send(RestoreStep::Changes(attributed.collect())).await;
                if is_past {
                    break;
                }
            }
            send(RestoreStep::SegmentEnd).await;
            reached = segment.revision;
            progress(segment.bytes);
        }
        Ok(time_ms)
    }
}

/// A standby makes one up for a lease that had ended at its source. Its TTL says nothing, and must not replace one that is known.
fn is_stand_in(lease: &Lease) -> bool {
    lease.granted_ms == 0 && lease.terms.ttl == Ttl::MIN
}
