//! Downloads a backup from the first node that answers.

use std::time::Duration;

use vaultdb_client::{Client, Credentials, Download, Limits, RequestError};

use crate::commands::progress;
use crate::commands::target::Target;
use crate::failure::Failure;

#[derive(Debug)]
pub struct Nodes {
    pub targets: Vec<Target>,
    pub credentials: Credentials,
    pub idle_timeout: Duration,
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
        while let Some(piece) =
            backup.next_piece().await.map_err(|error| Failure::Other(error.to_string()))?
        {
            write(&piece).await?;
            progress.inc(piece.len() as u64);
        }
        Ok(())
    }

    async fn begin(&self, client: &Client) -> Result<Download, RequestError> {
        let mut failures = Vec::new();
        for Target { address, path, .. } in &self.targets {
            match client.download_backup(address, path, self.targets.len() > 1).await {
                Ok(download) => return Ok(download),
                Err(failure) => failures.push(failure),
            }
        }
        Err(RequestError { failures })
    }
}
