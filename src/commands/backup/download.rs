//! Downloads a backup from the first node that answers.

use std::time::Duration;

use vaultdb_archive::estimate_bytes;
use vaultdb_client::{Client, Credentials, Download, Limits, RequestError, Usage};
use vaultdb_kv::BackupFormat;

use crate::commands::progress;
use crate::commands::target::Target;
use crate::failure::Failure;

const ESTIMATE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Nodes {
    pub targets: Vec<Target>,
    pub credentials: Credentials,
    pub idle_timeout: Duration,
    /// The newest one that they may send.
    pub format: BackupFormat,
}

impl Nodes {
    pub async fn download(
        &self,
        mut write: impl AsyncFnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let progress = progress::of_bytes("saving");
        let limits = Limits { idle_timeout: self.idle_timeout, ..Limits::default() };
        let client = Client::new(limits, self.credentials.clone());
        let mut backup = self.begin(&client).await?;
        while let Some(piece) = backup.next_piece().await.map_err(Failure::other)? {
            write(&piece).await?;
            progress.inc(piece.len() as u64);
        }
        Ok(())
    }

    /// About how large a backup will be. If no node tells, it may have any size.
    pub async fn data_bytes(&self) -> u64 {
        let client =
            Client::new(Limits { timeout: ESTIMATE_TIMEOUT, ..Limits::default() }, self.credentials.clone());
        for Target { address, .. } in &self.targets {
            let answer = client.get(address, "/v1/usage?limit=1&consistency=stale").await;
            if let Ok(Usage { total, .. }) = serde_json::from_slice(&answer.unwrap_or_default()) {
                return estimate_bytes(total.amount.keys, total.amount.bytes);
            }
        }
        u64::MAX
    }

    async fn begin(&self, client: &Client) -> Result<Download, RequestError> {
        let mut failures = Vec::new();
        for Target { address, path, .. } in &self.targets {
            match client.download_backup_as(self.format, address, path, self.targets.len() > 1).await {
                Ok(download) => return Ok(download),
                Err(failure) => failures.push(failure),
            }
        }
        Err(RequestError { failures })
    }
}
