//! An opened archive: its clusters and their objects.

use std::future::{ready, Future};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{iter, once, BoxStream, Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use vaultdb_kv::backup::are_related;
use vaultdb_kv::{unix_ms, Revision};

use super::cause::{cause, is_locked};
use super::location::{Access, Location};
use super::transport::RETRY_TIME_MAX;
use super::variables::Variables;
use super::{directory, s3};
use crate::catalog::Catalog;
use crate::error::ArchiveError;
use crate::line::cluster_of;
use crate::object::{Folder, Object};

/// Longest wait for one step of the store, besides its retries. Only a directory that hangs gets here.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Objects in one listing: a year with a segment every 10 s. They take 48 bytes of memory each.
const OBJECTS_MAX: usize = 4_000_000;
/// Written and deleted again to check the permissions. The time is appended, because a locked object cannot be replaced.
const WRITE_CHECK: &str = "vaultdb-write-check";

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Archive {
    pub(super) store: Arc<dyn ObjectStore>,
    location: Arc<Location>,
    /// This is set if `store` is a directory.
    root: Option<PathBuf>,
    pub(super) step_timeout: Duration,
    /// Whether the store has refused to write "only if absent".
    pub(super) lacks_conditions: Arc<AtomicBool>,
}

/// Numbers of objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Deletion {
    pub deleted: usize,
    /// The store keeps them until a date.
    pub locked: usize,
}

impl Archive {
    /// Sends no request. Blocks while it opens a directory or reads the system's certificates.
    pub fn open(location: &Location, access: Access) -> Result<Self, ArchiveError> {
        Self::open_with(location, access, &Variables::of_process())
    }

    pub(super) fn open_with(
        location: &Location,
        access: Access,
        variables: &Variables,
    ) -> Result<Self, ArchiveError> {
        Ok(match location {
            Location::S3 { bucket, prefix } => {
                let store = PrefixStore::new(s3::connect(bucket, variables, access)?, prefix.clone());
                Self {
                    step_timeout: STEP_TIMEOUT + RETRY_TIME_MAX,
                    ..Self::in_store(Arc::new(store), location.clone())
                }
            }
            Location::Directory(path) => {
                let store = directory::open(path, access.creates)
                    .map_err(|error| failed("open", location, cause(&error)))?;
                Self { root: Some(path.clone()), ..Self::in_store(Arc::new(store), location.clone()) }
            }
        })
    }

    /// An archive that has all of `store`.
    pub fn in_store(store: Arc<dyn ObjectStore>, location: Location) -> Self {
        Self {
            store,
            location: location.into(),
            root: None,
            step_timeout: STEP_TIMEOUT,
            lacks_conditions: Arc::default(),
        }
    }

    /// Returns whether the location names one object in a bucket. Some stores report a folder as an empty object.
    pub(crate) async fn is_object(&self) -> bool {
        matches!(*self.location, Location::S3 { .. })
            && self.step("read", self.store.head(&Path::ROOT)).await.is_ok_and(|found| found.size > 0)
    }

    pub fn location(&self) -> &Location {
        &self.location
    }

    /// For people.
    pub fn url(&self, cluster_id: &str, object: &Object) -> String {
        format!("{}/{cluster_id}/{object}", self.location.to_string().trim_end_matches('/'))
    }

    /// The folders of all lines of history, which may be empty. The `cluster_id` of the other methods is such a folder.
    pub(crate) async fn cluster_folders(&self) -> Result<Vec<String>, ArchiveError> {
        let mut names = match self.root.clone() {
            Some(root) => {
                let names =
                    spawn_blocking(move || directory::list(&root, |name, _| Ok(Some(name.to_owned()))));
                self.step("list", async { names.await? }).await?
            }
            None => Vec::from_iter(
                self.step("list", self.store.list_with_delimiter(None))
                    .await?
                    .common_prefixes
                    .iter()
                    .map(Path::to_string),
            ),
        };
        names.retain(|name| is_cluster_id(cluster_of(name)));
        names.sort_unstable();
        Ok(names)
    }

    /// Checks that a cluster may write here, and returns whether it or a related one has a full backup here. A new, empty cluster must
    /// not pass for the newest state of the one that was lost.
    ///
    /// # Errors
    /// [`ArchiveError::OtherCluster`], [`ArchiveError::Store`].
    pub async fn check_owner(&self, cluster_id: &str) -> Result<bool, ArchiveError> {
        let mut owner = None;
        for id in self.cluster_folders().await? {
            if self.step("list", self.names(&id, Folder::Full, 0).try_next()).await?.is_some() {
                if are_related(cluster_of(&id), cluster_of(cluster_id)) {
                    return Ok(true);
                }
                owner = Some(id);
            }
        }
        owner.map_or(Ok(false), |owner| {
            Err(ArchiveError::OtherCluster { location: self.location.to_string(), owner })
        })
    }

    /// Lists all objects of a cluster.
    pub async fn catalog(&self, cluster_id: &str) -> Result<Catalog, ArchiveError> {
        // In this order, a full backup that is listed has its segments, even if the cluster writes meanwhile.
        let fulls = self.list(cluster_id, Folder::Full, 0).await?;
        let mut segments = self.list(cluster_id, Folder::Changes, 0).await?;
        if matches!(*self.location, Location::Directory(_)) {
            // A directory is read in no order, so a listing can miss a new segment and have the next one, which looks like a gap.
            // All segments up to the newest one of the first listing exist before the second begins.
            let newest = segments.into_iter().next_back();
            segments = self.list(cluster_id, Folder::Changes, 0).await?;
            segments.retain(|segment| Some(*segment) <= newest);
        }
        Ok(Catalog::new(fulls.into_iter().chain(segments)))
    }

    /// The objects that end at a revision or later, in order. S3 skips the earlier ones.
    pub(crate) async fn list(
        &self,
        cluster_id: &str,
        folder: Folder,
        from: Revision,
    ) -> Result<Vec<Object>, ArchiveError> {
        let (mut names, mut objects) = (self.names(cluster_id, folder, from), Vec::new());
        while let Some(object) = self.step("list", names.try_next()).await? {
            if objects.len() == OBJECTS_MAX {
                return Err(self.failed("list", format!("it has more than {OBJECTS_MAX} objects")));
            }
            objects.push(object);
        }
        objects.sort_unstable();
        Ok(objects)
    }

    /// In any order.
    pub(crate) fn names(
        &self,
        cluster_id: &str,
        folder: Folder,
        from: Revision,
    ) -> BoxStream<'static, object_store::Result<Object>> {
        if let Some(cluster) = self.root.as_ref().map(|root| root.join(cluster_id)) {
            let objects =
                async move { spawn_blocking(move || directory::objects(&cluster, folder, from)).await? };
            let failed = |error: std::io::Error| object_store::Error::Generic {
                store: "directory",
                source: error.into(),
            };
            return once(objects)
                .map_err(failed)
                .map_ok(|objects| iter(objects).map(Ok))
                .try_flatten()
                .boxed();
        }
        let (prefix, cluster) = (path(cluster_id, folder.name()), format!("{cluster_id}/"));
        let listed = self.store.list_with_offset(Some(&prefix), &path(cluster_id, folder.offset(from)));
        let parsed = listed.try_filter_map(move |found| {
            let name = found.location.as_ref().strip_prefix(&cluster);
            ready(Ok(name.and_then(|name| Object::parse(name, found.size))))
        });
        parsed.boxed()
    }

    /// An object that is gone already counts as deleted. So does one that a bucket with versioning only hides behind a marker.
    pub(crate) async fn delete(
        &self,
        cluster_id: &str,
        objects: impl Stream<Item = object_store::Result<Object>> + Send + 'static,
    ) -> Result<Deletion, ArchiveError> {
        let cluster_id = cluster_id.to_owned();
        let paths = objects.map_ok(move |object| path(&cluster_id, object));
        let mut outcomes = self.store.delete_stream(paths.boxed()).map(|outcome| match outcome {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(true),
            Err(error) if is_locked(&cause(&error)) => Ok(false),
            Err(error) => Err(error),
        });
        let mut deletion = Deletion::default();
        while let Some(is_deleted) = self.step("delete from", outcomes.try_next()).await? {
            match is_deleted {
                true => deletion.deleted += 1,
                false => deletion.locked += 1,
            }
        }
        Ok(deletion)
    }

    /// Removes unfinished files from a directory. In S3, a lifecycle rule of the bucket does that.
    pub(crate) async fn remove_abandoned(&self, cluster_id: &str) -> Result<(), ArchiveError> {
        let Some(root) = &self.root else { return Ok(()) };
        for folder in [Folder::Full, Folder::Changes] {
            let cluster = root.join(cluster_id);
            let removal = spawn_blocking(move || directory::remove_abandoned(&cluster, folder));
            self.step("delete from", async { removal.await? }).await?;
        }
        Ok(())
    }

    pub(crate) async fn check_writable(&self) -> Result<(), ArchiveError> {
        let path = Path::from(format!("{WRITE_CHECK}-{}", unix_ms()));
        self.step("write to", self.store.put(&path, WRITE_CHECK.into())).await?;
        // Backups work without the right to delete. Retention reports if it is missing.
        let _ = self.step("delete from", self.store.delete(&path)).await;
        Ok(())
    }

    pub(super) async fn step<T, E: std::error::Error + 'static>(
        &self,
        action: &'static str,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ArchiveError> {
        match timeout(self.step_timeout, step).await {
            Ok(done) => done.map_err(|error| self.failed(action, cause(&error))),
            Err(_) => Err(self.failed(action, format!("no response within {:?}", self.step_timeout))),
        }
    }

    pub(super) fn failed(&self, action: &'static str, cause: String) -> ArchiveError {
        failed(action, &self.location, cause)
    }
}

fn failed(action: &'static str, location: &Location, cause: String) -> ArchiveError {
    ArchiveError::Store { action, location: location.to_string(), cause }
}

pub(super) fn path(cluster_id: &str, name: impl std::fmt::Display) -> Path {
    Path::from(format!("{cluster_id}/{name}"))
}

/// A UUID.
fn is_cluster_id(name: &str) -> bool {
    name.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && name.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
}
