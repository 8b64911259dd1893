//! A backup of one revision, as a stream whose reader can tell whether it is complete.

use std::io;
use std::iter::from_fn;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{iter, Stream, StreamExt, TryStreamExt};
use vaultdb_kv::backup::{encode_record, BackupEncoder, BackupHeader};
use vaultdb_kv::{unix_ms, Freshness, Lease, ListQuery, Overload, Page, ReadError};
use vaultdb_storage::LogId;

use crate::api::leases;
use crate::api::page_stream::PageStream;
use crate::handle::WorkerHandle;
use crate::store::listings::{Listing, BACKUP_STREAMS_RESERVED, STREAMED_LISTINGS_MAX};

pub struct Backup {
    pub header: BackupHeader,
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
    Header(BackupHeader),
    Leases(Vec<Lease>),
    Keys(Page),
}

impl Backup {
    pub async fn begin(
        worker: &WorkerHandle,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Self, ReadError> {
        let streams_max = STREAMED_LISTINGS_MAX + BACKUP_STREAMS_RESERVED;
        let keys =
            PageStream { query: ListQuery::default(), items_max: None, streams_max, encode: encode_record };
        let (listing, first) = keys.begin(worker, freshness, deadline).await?;
        let status = worker.status().await;
        let cluster = status.cluster.ok_or(ReadError::Unavailable)?;
        let LogId { term, index } = listing.log_id().unwrap_or_default();
        let header = BackupHeader {
            cluster_id: cluster.cluster_id,
            node: status.node.name,
            version: status.node.version.to_owned(),
            revision: listing.revision(),
            term,
            log_index: index,
            cluster_version: cluster.version,
            created_ms: unix_ms(),
        };
        Ok(Self { header, keys, listing, first })
    }

    /// `timeout` applies to each page. The leases are read a moment after the revision: one that is missing has ended since.
    pub fn stream(
        self,
        worker: &WorkerHandle,
        timeout: Duration,
        padding: Padding,
    ) -> Result<impl Stream<Item = io::Result<Bytes>>, Overload> {
        let keys = self.keys.pages(worker, &self.listing, self.first, timeout)?.map_ok(Part::Keys);
        let (worker, mut after, mut encoder) = (worker.clone(), None, BackupEncoder::default());
        let leases = from_fn(move || {
            let page = leases::page(&worker, after, leases::PAGE_ITEMS_MAX);
            after = Some(page.last()?.terms.id);
            Some(Part::Leases(page))
        });
        let parts = iter([Part::Header(self.header)]).chain(iter(leases)).map(Ok).chain(keys);
        Ok(parts.map_ok(move |part| part.encode(&mut encoder, padding).into()))
    }
}

impl Part {
    fn encode(self, encoder: &mut BackupEncoder, padding: Padding) -> Vec<u8> {
        let page = match self {
            Part::Header(header) => return encoder.begin(&header),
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
