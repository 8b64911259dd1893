//! A backup of one revision, as a stream whose reader can tell whether it is complete.
//!
//! Three stages overlap: the store reads a page, the blocking pool encodes and hashes the one before it, and the caller sends the one
//! before that. Each stage waits for the next, so a backup holds three pages.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{iter, try_unfold, LocalBoxStream, Stream, StreamExt, TryStreamExt};
use tokio::sync::OwnedSemaphorePermit;
use vaultdb_consensus::tasks::spawn_blocking;
use vaultdb_kv::backup::{
    credential_frames, encode_record, BackupEncoder, BackupFormat, BackupHeader, CredentialFrame, Protection,
};
use vaultdb_kv::{
    unix_ms, version, BlobId, ClusterSecret, Consistency, Freshness, Lease, LeaseId, ListQuery, Overload,
    Page, ReadError, Tokens, Value,
};
use vaultdb_storage::LogId;

use crate::api::leases::PAGE_ITEMS_MAX;
use crate::api::page_stream::{PageStream, StreamedListing, PAGE_BYTES};
use crate::api::quotas;
use crate::api::run_ahead::run_ahead;
use crate::api::transactions::read_history;
use crate::fairness::cost::KEY_COST;
use crate::fairness::Flow;
use crate::handle::WorkerHandle;
use crate::store::blocking::{as_bulk_work, read_disk};
use crate::store::listings::{Listing, BACKUP_STREAMS_RESERVED};

/// A page changes its thread several times, and the disk reads only the values of one page at once. Both favor large pages.
const PIPELINE_PAGE_BYTES: usize = 1 << 20;

pub struct Backup {
    pub header: BackupHeader,
    /// The credentials, which are read a moment after the revision of the backup.
    credentials: Option<(Arc<Tokens>, Option<ClusterSecret>)>,
    protection: Protection,
    keys: PageStream,
    listing: Listing,
    first: Page,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Padding {
    None,
    /// See [`BackupEncoder::padding`].
    Etcd,
}

/// What one read of the store returns.
pub enum BackupPart {
    Leases(Vec<Lease>),
    Keys(Page),
}

/// What a frame holds, between the header and the trailer.
enum Content {
    Credentials(CredentialFrame),
    Part(BackupPart),
}

impl Backup {
    pub async fn begin(
        worker: &WorkerHandle,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Self, ReadError> {
        Self::begin_in(BackupFormat::NEWEST, worker, freshness, deadline).await
    }

    /// Like [`Backup::begin`], for a reader that knows no later format than this one.
    pub async fn begin_in(
        format: BackupFormat,
        worker: &WorkerHandle,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Self, ReadError> {
        // A standby can be backed up without its source.
        worker.local_read_barrier(freshness, deadline).await?;
        let with_attribution = format >= BackupFormat::V4 && worker.cluster_version() >= version::ATTRIBUTION;
        let query = ListQuery { with_attribution, ..ListQuery::default() };
        let streams_max = worker.streamed_listings_max() + BACKUP_STREAMS_RESERVED;
        let keys = PageStream { query, items_max: None, streams_max, encode: encode_record };
        // The first page is the node's own work. Otherwise it would wait for a scan of every other connection of the same caller.
        let first_page = Flow::default().run(keys.begin(worker, Consistency::Stale.into(), deadline));
        let (listing, first) = first_page.await?;
        let revision = listing.revision();
        let created_ms = unix_ms();
        let status = worker.status().await;
        let cluster = status.cluster.ok_or(ReadError::Unavailable)?;
        let LogId { term, index } = listing.log_id().unwrap_or_default();
        let mark =
            read_history(worker, Consistency::Stale.into(), deadline, move |history| history.mark(revision));
        // A backup without a mark is better than none.
        let mark = mark.await.ok().flatten();
        let header = BackupHeader {
            cluster_id: cluster.cluster_id,
            node: status.node.name,
            version: status.node.version.to_owned(),
            revision,
            term,
            log_index: index,
            cluster_version: cluster.version,
            created_ms,
            mark,
            omitted: None,
            quotas: quotas::known(worker).by_prefix,
        };
        let credentials = worker.saved_credentials();
        let credentials = credentials.map(|(recent, secret)| (recent.current().tokens.clone(), secret));
        Ok(Self { header, credentials, protection: Protection::Sealed, keys, listing, first })
    }

    /// Chooses how the credentials in the backup are protected. Without this call, they are sealed.
    pub fn with_credentials(self, protection: Protection) -> Self {
        Self { protection, ..self }
    }

    /// Leaves out the tokens, users and roles.
    pub fn without_credentials(mut self) -> Self {
        if self.credentials.take().is_some_and(|(tokens, _)| tokens.users().is_auth_enabled()) {
            self.header.omitted = Some(BackupHeader::NO_CREDENTIALS.into());
        }
        self
    }

    /// Returns the bytes of the backup. `timeout` applies to each page.
    pub fn stream(
        mut self,
        worker: &WorkerHandle,
        timeout: Duration,
        padding: Padding,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + use<>, Overload> {
        let credentials = self.credentials.take();
        if credentials.is_none() && worker.state().options.cluster_secrets.is_some() {
            self.header.omitted = Some(BackupHeader::NO_CREDENTIALS.into());
        }
        let format = match credentials {
            _ if self.keys.query.with_attribution => BackupFormat::V4,
            Some(_) => BackupFormat::V3,
            None => BackupFormat::V2,
        };
        let (encoder, beginning) = BackupEncoder::begin(&self.header, format);
        let credentials =
            credentials.map(|(tokens, secret)| credential_frames(&tokens, secret.as_ref(), self.protection));
        let credentials = iter(credentials.into_iter().flatten().map(Content::Credentials).map(Ok));
        let pipeline = Pipeline::of(worker);
        let streamed = Arc::new(self.keys.register(worker, &self.listing)?);
        let parts = self.read(worker, streamed, &pipeline, timeout).map_ok(Content::Part);
        let frames = encode(credentials.chain(parts), encoder, padding);
        Ok(iter([Ok(beginning.into())]).chain(pipeline.stage(frames)))
    }

    /// Streams the backup for a caller that writes the keys in another order. The stream has the leases and keys, and leaves the large
    /// values to the [`BlobReader`]. Only [`BackupPart::is_last`] tells that the stream is complete.
    pub fn without_blobs(
        mut self,
        worker: &WorkerHandle,
        timeout: Duration,
    ) -> Result<(impl Stream<Item = io::Result<BackupPart>> + use<>, BlobReader), Overload> {
        self.keys.query.omits_blobs = true;
        let streamed = Arc::new(self.keys.register(worker, &self.listing)?);
        let parts = self.read(worker, streamed.clone(), &Pipeline::of(worker), timeout);
        Ok((parts, BlobReader(streamed)))
    }

    fn read(
        self,
        worker: &WorkerHandle,
        streamed: Arc<StreamedListing>,
        pipeline: &Pipeline,
        timeout: Duration,
    ) -> LocalBoxStream<'static, io::Result<BackupPart>> {
        let keys = self.keys.pages_of(worker, streamed.clone(), self.first, pipeline.page_bytes(), timeout);
        let leases = lease_pages(worker.clone(), streamed, timeout).map_ok(BackupPart::Leases);
        pipeline.stage(leases.chain(keys.map_ok(BackupPart::Keys)))
    }
}

/// Reads the values that [`Backup::without_blobs`] has left out, from the same state. It may be sent to another thread.
pub struct BlobReader(Arc<StreamedListing>);

impl BlobReader {
    /// Reads these values. It blocks while it reads, and while it yields to writes.
    ///
    /// The state expires like an idle listing, and each call renews it. So a caller that needs no values for a while passes no IDs.
    pub fn read(&self, ids: &[BlobId]) -> io::Result<Vec<Value>> {
        let listing = self.0.resume()?;
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let replica = self.0.node.replica().ok_or_else(|| io::Error::other(ReadError::Unavailable))?;
        std::thread::sleep(replica.stages().bulk.delay(Instant::now()));
        as_bulk_work(&**replica, || listing.blobs(ids)).map_err(io::Error::other)
    }
}

/// The right to overlap the stages of a backup, if the node has the memory. Without it, the stages take turns on one small page.
struct Pipeline(Option<Rc<OwnedSemaphorePermit>>);

impl Pipeline {
    fn of(worker: &WorkerHandle) -> Self {
        Self(worker.state().backup_pipelines.clone().try_acquire_owned().ok().map(Rc::new))
    }

    fn page_bytes(&self) -> usize {
        if self.0.is_some() {
            PIPELINE_PAGE_BYTES
        } else {
            PAGE_BYTES
        }
    }

    fn stage<T: 'static>(&self, items: impl Stream<Item = T> + 'static) -> LocalBoxStream<'static, T> {
        let Some(permit) = self.0.clone() else { return items.boxed_local() };
        run_ahead(items, permit).boxed_local()
    }
}

/// Reads the leases from the same state as the keys. A moment later, a write may have replaced a key and so ended its lease.
fn lease_pages(
    worker: WorkerHandle,
    streamed: Arc<StreamedListing>,
    timeout: Duration,
) -> impl Stream<Item = io::Result<Vec<Lease>>> {
    try_unfold((worker, streamed, None), move |(worker, streamed, after)| async move {
        let page = read_leases(&worker, streamed.resume()?, after, PAGE_ITEMS_MAX, Instant::now() + timeout);
        let page = page.await.map_err(io::Error::other)?;
        let last = page.last().map(|lease| lease.terms.id);
        Ok(last.map(|last| (page, (worker, streamed, Some(last)))))
    })
}

async fn read_leases(
    worker: &WorkerHandle,
    listing: Listing,
    after: Option<LeaseId>,
    leases_max: usize,
    deadline: Instant,
) -> Result<Vec<Lease>, ReadError> {
    let read = move || listing.leases(after, leases_max);
    read_disk(&worker.state().history_reads, KEY_COST, deadline, ReadError::TimedOut, read).await
}

/// Encodes and hashes on the blocking pool, so that the other clients of this worker do not wait.
fn encode(
    contents: impl Stream<Item = io::Result<Content>> + 'static,
    encoder: BackupEncoder,
    padding: Padding,
) -> impl Stream<Item = io::Result<Bytes>> {
    try_unfold((contents.boxed_local(), encoder), move |(mut contents, mut encoder)| async move {
        let Some(content) = contents.try_next().await? else { return Ok(None) };
        let encoded = spawn_blocking(move || (content.encode(&mut encoder, padding), encoder));
        let (frames, encoder) = encoded.await?;
        Ok(Some((frames.into(), (contents, encoder))))
    })
}

impl Content {
    fn encode(self, encoder: &mut BackupEncoder, padding: Padding) -> Vec<u8> {
        let page = match self {
            Content::Credentials(frame) => return encoder.credentials(&frame),
            Content::Part(BackupPart::Leases(leases)) => return encoder.leases(&leases),
            Content::Part(BackupPart::Keys(page)) => page,
        };
        let mut frames = encoder.block(page.items, &page.body);
        if page.next.is_none() {
            frames.extend(encoder.end());
            if padding == Padding::Etcd {
                frames.extend(encoder.padding());
            }
        }
        frames
    }
}

impl BackupPart {
    pub fn is_last(&self) -> bool {
        matches!(self, BackupPart::Keys(Page { next: None, .. }))
    }
}
