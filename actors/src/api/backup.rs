//! A backup of one revision, as a stream whose reader can tell whether it is complete.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{iter, try_unfold, Stream, StreamExt, TryStreamExt};
use vaultdb_kv::backup::{
    credential_frames, encode_record, BackupEncoder, BackupFormat, BackupHeader, CredentialFrame, Protection,
};
use vaultdb_kv::{
    unix_ms, version, ClusterSecret, Consistency, Freshness, Lease, LeaseId, ListQuery, Overload, Page,
    ReadError, Tokens,
};
use vaultdb_storage::LogId;

use crate::api::leases::PAGE_ITEMS_MAX;
use crate::api::page_stream::{PageStream, StreamedListing};
use crate::api::quotas;
use crate::api::transactions::read_history;
use crate::fairness::cost::KEY_COST;
use crate::fairness::Flow;
use crate::handle::WorkerHandle;
use crate::store::blocking::read_disk;
use crate::store::listings::{Listing, BACKUP_STREAMS_RESERVED};

pub struct Backup {
    pub header: BackupHeader,
    pub has_leases: bool,
    /// These are read a moment after the revision.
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

enum Part {
    Credentials(CredentialFrame),
    Leases(Vec<Lease>),
    Keys(Page),
}

impl Backup {
    pub async fn begin(
        worker: &WorkerHandle,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Self, ReadError> {
        let streams_max = worker.streamed_listings_max() + BACKUP_STREAMS_RESERVED;
        let keys =
            PageStream { query: ListQuery::default(), items_max: None, streams_max, encode: encode_record };
        // A standby can be backed up without its source.
        worker.freshen_locally(freshness, deadline).await?;
        // The first page is the node's own work. Otherwise it would wait for a scan of every other connection of the same caller.
        let first_page = Flow::default().run(keys.begin(worker, Consistency::Stale.into(), deadline));
        let (listing, first) = first_page.await?;
        let (revision, created_ms) = (listing.revision(), unix_ms());
        let status = worker.status().await;
        let cluster = status.cluster.ok_or(ReadError::Unavailable)?;
        let LogId { term, index } = listing.log_id().unwrap_or_default();
        let mark =
            read_history(worker, Consistency::Stale.into(), deadline, move |history| history.mark(revision));
        // A backup without a mark is better than none.
        let mark = if cluster.version >= version::HISTORY { mark.await.ok().flatten() } else { None };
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
        let has_leases = !read_leases(worker, listing.clone(), None, 1, deadline).await?.is_empty();
        let credentials =
            worker.saved_credentials().filter(|_| header.cluster_version >= version::SAVED_CREDENTIALS);
        let credentials = credentials.map(|(recent, secret)| (recent.current().tokens.clone(), secret));
        Ok(Self { header, has_leases, credentials, protection: Protection::Sealed, keys, listing, first })
    }

    /// Without this, they are sealed.
    pub fn with_credentials(self, protection: Protection) -> Self {
        Self { protection, ..self }
    }

    /// `format`: the newest one that the client reads. `timeout` applies to each page.
    pub fn stream(
        mut self,
        worker: &WorkerHandle,
        format: BackupFormat,
        timeout: Duration,
        padding: Padding,
    ) -> Result<impl Stream<Item = io::Result<Bytes>>, Overload> {
        let streamed = Rc::new(self.keys.register(worker, &self.listing)?);
        let keys = self.keys.pages_of(streamed.clone(), self.first, timeout).map_ok(Part::Keys);
        let credentials = self.credentials.filter(|_| format >= BackupFormat::V3);
        let format = if credentials.is_some() { format } else { format.min(BackupFormat::V2) };
        if credentials.is_none() && worker.state().options.cluster_secrets.is_some() {
            self.header.omitted = Some("tokens, users and roles, which need format 3".into());
        }
        let credentials =
            credentials.map(|(tokens, secret)| credential_frames(&tokens, secret.as_ref(), self.protection));
        let (mut encoder, beginning) = BackupEncoder::begin(&self.header, format, self.has_leases);
        let holds_leases = encoder.holds_leases();
        if self.has_leases && !holds_leases {
            log::warn!(
                "a backup omits the leases, because its client reads only format {}: use vaultdb 0.3.0 or later",
                format as u8
            );
        }
        let leases =
            (self.has_leases && holds_leases).then(|| lease_pages(worker.clone(), streamed, timeout));
        let leases = iter(leases).flatten().map_ok(Part::Leases);
        let credentials = credentials.into_iter().flatten().map(Part::Credentials);
        let parts = iter(credentials).map(Ok).chain(leases).chain(keys);
        Ok(iter([Ok(beginning.into())])
            .chain(parts.map_ok(move |part| part.encode(&mut encoder, padding).into())))
    }
}

/// The leases come from the same state as the keys. A moment later, a write may have replaced a key and so ended its lease.
fn lease_pages(
    worker: WorkerHandle,
    streamed: Rc<StreamedListing>,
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

impl Part {
    fn encode(self, encoder: &mut BackupEncoder, padding: Padding) -> Vec<u8> {
        let page = match self {
            Part::Credentials(frame) => return encoder.credentials(&frame),
            Part::Leases(leases) => return encoder.leases(&leases),
            Part::Keys(page) => page,
        };
        let mut block = encoder.block(page.items, &page.body);
        if page.next.is_none() {
            block.extend(encoder.end());
            if padding == Padding::Etcd {
                block.extend(encoder.padding());
            }
        }
        block
    }
}
