//! Reads one range of keys for `vaultdb import`. Unlike following, that needs no permission for other keys.
//!
//! Invariant: all pages are read at one revision.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use tokio::time::timeout;
use vaultdb_actors::follow::{SourceError, SourcePage, SourceStream};
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::{KeyBounds, Revision};

use super::connection::Connection;
use super::records::ALL_KEYS;
use super::{errors, head, pages, transport};

/// The source gets this long to open the range, and then for each page.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Each of its errors says what happened and, where that is known, what to do.
pub struct EtcdRange {
    pub revision: Revision,
    pages: SourceStream<SourcePage>,
}

impl EtcdRange {
    /// Finds the mistakes in a URL and in certificates that show without a connection.
    pub fn check(url: &str, credentials: &Credentials) -> Result<(), String> {
        transport::check(url, credentials).map_err(errors::for_import)
    }

    /// Connects, signs in, and chooses the current revision.
    pub async fn open(url: &str, credentials: &Credentials, bounds: KeyBounds) -> Result<Self, String> {
        step(async {
            let connection = Arc::new(Connection::open(url, credentials).await?);
            let first_key = ALL_KEYS.max(bounds.lower.clone().into());
            let revision = head::read(connection.clone(), first_key).await?.revision;
            Ok(Self { revision, pages: pages::read(connection, revision, bounds) })
        })
        .await
    }

    /// Returns `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<SourcePage>, String> {
        step(self.pages.try_next()).await
    }
}

async fn step<T>(work: impl Future<Output = Result<T, SourceError>>) -> Result<T, String> {
    match timeout(STEP_TIMEOUT, work).await {
        Ok(result) => result.map_err(errors::for_import),
        Err(_) => Err(format!("no response within {} s", STEP_TIMEOUT.as_secs())),
    }
}
