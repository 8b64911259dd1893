//! Asks one member of etcd for its status and its snapshot, for the rehearsal of a takeover.

use std::future::Future;
use std::io::Write;
use std::time::Duration;

use hyper::header::HeaderValue;
use tokio::time::timeout;
use vaultdb_actors::follow::SourceError;
use vaultdb_kv::follow::Credentials;

use super::connection::Connection;
use super::errors;
use crate::method::Method;
use crate::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse};

/// The member gets this long to connect, and then for each message.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Each of its errors says what happened and, where that is known, what to do.
pub struct RunningEtcd(Connection);

impl RunningEtcd {
    /// A token takes the place of a user and a password.
    pub async fn connect(url: &str, credentials: &Credentials, token: Option<&str>) -> Result<Self, String> {
        let connection = step(Connection::open(url, credentials)).await?;
        let Some(token) = token else { return Ok(Self(connection)) };
        let mut token = HeaderValue::from_str(token).map_err(|_| "the token has an invalid character")?;
        token.set_sensitive(true);
        Ok(Self(connection.with_token(token)))
    }

    pub async fn status(&self) -> Result<StatusResponse, String> {
        let (_, messages) = step(self.0.call(Method::Status, &StatusRequest {})).await?;
        step(messages.only()).await
    }

    /// Returns the size of the snapshot.
    pub async fn save_snapshot(&self, mut out: impl Write, bytes_max: u64) -> Result<u64, String> {
        let (_, mut messages) = step(self.0.call(Method::Snapshot, &SnapshotRequest {})).await?;
        let mut bytes = 0;
        while let Some(SnapshotResponse { blob, .. }) = step(messages.next()).await? {
            bytes += blob.len() as u64;
            if bytes > bytes_max {
                return Err(format!(
                    "the snapshot has more than the {bytes_max} bytes that there is space for"
                ));
            }
            out.write_all(&blob).map_err(|error| format!("cannot save the snapshot: {error}"))?;
        }
        Ok(bytes)
    }
}

async fn step<T>(work: impl Future<Output = Result<T, SourceError>>) -> Result<T, String> {
    match timeout(STEP_TIMEOUT, work).await {
        Ok(Err(SourceError::PermissionDenied(reason))) => {
            Err(format!("{reason}. Sign in with the role root"))
        }
        Ok(result) => result.map_err(errors::for_import),
        Err(_) => Err(format!("no response within {} s", STEP_TIMEOUT.as_secs())),
    }
}
