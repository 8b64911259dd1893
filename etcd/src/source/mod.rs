//! A gRPC client with which this cluster follows an etcd, or the etcd port of another VaultDB, or imports its keys.
//!
//! 1. `transport` opens an HTTP/2 connection, and `connection` signs in and makes calls on it.
//! 2. `messages` decodes answers in parts, because etcd limits their number of keys or revisions but not their size.
//! 3. `head` reads the revision. `pages` reads the keys, in the requests that `key_ranges` plans. `watch` reads all changes,
//!    and `credentials` the tokens, users and roles.
//! 4. This file offers them to following, `import` to `vaultdb import`, and `running_etcd` to the rehearsal of a takeover.
//!
//! Invariant: no error contains a password, a token or a private key.

mod connection;
mod counted_reader;
mod credentials;
mod errors;
mod head;
mod import;
mod key_ranges;
mod messages;
mod pages;
mod records;
mod running_etcd;
mod transport;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use vaultdb_actors::follow::{
    Connector, SourceClient, SourceCredentials, SourceError, SourceFuture, SourceHead, SourcePage,
    SourceStream, WatchPart,
};
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::limits::LEASES_MAX;
use vaultdb_kv::{KeyBounds, LeaseId, Revision, Ttl};

use self::connection::Connection;
pub use self::import::EtcdRange;
use self::records::{unsigned, ALL_KEYS};
pub use self::running_etcd::RunningEtcd;
use crate::method::Method;
use crate::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
};

#[derive(Debug)]
pub struct EtcdConnector;

impl Connector for EtcdConnector {
    fn connect(&self, url: &str, credentials: &Credentials) -> SourceFuture<Arc<dyn SourceClient>> {
        let url = url.to_owned();
        let credentials = credentials.clone();
        async move {
            let connection = Arc::new(Connection::open(&url, &credentials).await?);
            let is_vaultdb = head::read(connection.clone(), ALL_KEYS).await?.is_vaultdb;
            check_permissions(&connection, is_vaultdb).await?;
            Ok(Arc::new(Member { connection, is_vaultdb }) as Arc<dyn SourceClient>)
        }
        .boxed()
    }
}

struct Member {
    connection: Arc<Connection>,
    is_vaultdb: bool,
}

impl SourceClient for Member {
    fn received_bytes(&self) -> u64 {
        self.connection.received_bytes()
    }

    fn head(&self) -> SourceFuture<SourceHead> {
        head::read(self.connection.clone(), ALL_KEYS).boxed()
    }

    fn pages(&self, revision: Revision, from: Bytes) -> SourceStream<SourcePage> {
        pages::read(self.connection.clone(), revision, KeyBounds { lower: from.into(), upper: None })
    }

    fn watch(&self, revision: Revision) -> SourceStream<WatchPart> {
        watch::read(self.connection.clone(), revision, self.is_vaultdb)
    }

    fn lease(&self, id: LeaseId) -> SourceFuture<Option<Ttl>> {
        lease(self.connection.clone(), id).boxed()
    }

    fn leases(&self) -> SourceFuture<Vec<LeaseId>> {
        leases(self.connection.clone()).boxed()
    }

    fn credentials(&self, known_version: Option<u64>) -> SourceFuture<Option<SourceCredentials>> {
        credentials::read(self.connection.clone(), self.is_vaultdb, known_version).boxed()
    }
}

/// So that the operator hears of a missing permission at the start.
async fn check_permissions(connection: &Connection, is_vaultdb: bool) -> Result<(), SourceError> {
    // The permission is checked before the revision, so this reads nothing.
    let request =
        RangeRequest { key: ALL_KEYS, range_end: ALL_KEYS, revision: i64::MAX, ..RangeRequest::default() };
    match connection.call(Method::Range, &request).await {
        Ok(_) | Err(SourceError::FutureRevision) => {}
        Err(error) => return Err(error),
    }
    // etcd shows all leases to whoever may read all keys.
    if is_vaultdb {
        connection.call(Method::LeaseLeases, &LeaseLeasesRequest {}).await?;
    }
    Ok(())
}

async fn lease(connection: Arc<Connection>, id: LeaseId) -> Result<Option<Ttl>, SourceError> {
    let request = LeaseTimeToLiveRequest { id: id.get(), keys: false };
    let (_, messages) = connection.call(Method::LeaseTimeToLive, &request).await?;
    // Not the remaining TTL, which is negative while an expired lease still has its keys.
    let seconds = unsigned(messages.only::<LeaseTimeToLiveResponse>().await?.granted_ttl)?;
    Ok((seconds > 0).then(|| Ttl::covering(Duration::from_secs(seconds))))
}

async fn leases(connection: Arc<Connection>) -> Result<Vec<LeaseId>, SourceError> {
    // etcd lists what the member has applied. After a linearizable read, that includes all acknowledged grants.
    head::read(connection.clone(), ALL_KEYS).await?;
    let (_, mut messages) = connection.call(Method::LeaseLeases, &LeaseLeasesRequest {}).await?;
    let mut answer = LeaseLeasesResponse::default();
    let mut ids = Vec::new();
    let mut is_complete = false;
    while !is_complete {
        is_complete = messages.read_part(&mut answer).await?;
        ids.extend(answer.leases.drain(..).filter_map(|lease| LeaseId::new(lease.id)));
        if ids.len() > LEASES_MAX {
            let reason = format!("the source has more than the {LEASES_MAX} leases that a cluster can have");
            return Err(SourceError::Refused { reason });
        }
    }
    Ok(ids)
}
