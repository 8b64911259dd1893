//! Downloads a backup from the first node that responds.

use std::io::{self, Read};
use std::sync::mpsc::{sync_channel, Receiver};
use std::thread;
use std::time::Duration;

use bytes::{Buf, Bytes};
use serde::de::DeserializeOwned;
use vaultdb_archive::estimate_bytes;
use vaultdb_client::{Client, ClientError, Credentials, Download, Limits, RequestError, Usage};
use vaultdb_kv::backup::RECORD_HEAD_BYTES;
use vaultdb_kv::settings::Setting;
use vaultdb_kv::BackupFormat;
use vaultdb_web::status_json::SettingsView;

use crate::commands::block_on::block_on;
use crate::commands::progress;
use crate::commands::target::Target;
use crate::failure::Failure;

const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
/// This many pieces may wait for their reader. A piece is what one read of the socket has returned, which is below 512 KiB.
const WAITING_PIECES_MAX: usize = 32;

#[derive(Debug)]
pub struct Nodes {
    pub targets: Vec<Target>,
    pub credentials: Credentials,
    pub idle_timeout: Duration,
    /// The newest format that the nodes may send.
    pub format: BackupFormat,
}

impl Nodes {
    /// Passes each piece to `write`, and shows the progress.
    pub async fn download(
        &self,
        mut write: impl AsyncFnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let progress = progress::of_bytes("saving");
        // Only a terminal needs the total, and only its user waits for that request.
        let size = if progress.is_hidden() { None } else { self.size().await };
        let limits = Limits { idle_timeout: self.idle_timeout, ..Limits::default() };
        let client = Client::new(limits, self.credentials.clone());
        let mut backup = self.begin(&client).await?;
        if let Some(Size { keys, bytes }) = size {
            progress::set_estimated_bytes(&progress, bytes + keys * RECORD_HEAD_BYTES as u64);
        }
        while let Some(piece) = backup.next_piece().await.map_err(interrupted)? {
            progress.inc(piece.len() as u64);
            write(piece).await?;
        }
        Ok(())
    }

    /// Like [`Nodes::download`], while `read` reads the same bytes on another thread. The first failure of either ends both.
    pub fn download_and_read<T: Send>(
        &self,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
        read: impl FnOnce(Downloaded) -> Result<T, Failure> + Send,
    ) -> Result<T, Failure> {
        let (sender, pieces) = sync_channel(WAITING_PIECES_MAX);
        thread::scope(|scope| {
            let reader = scope.spawn(|| read(Downloaded { pieces, current: Bytes::new() }));
            let mut has_reader_failed = false;
            let downloaded = block_on(self.download(async |piece| {
                // The reader reads to the end, so it stops early only if it fails.
                has_reader_failed = sender.send(piece.clone()).is_err();
                if has_reader_failed {
                    return Err(Failure::other("the backup cannot be read"));
                }
                write(&piece)
            }));
            // The reader sees the end of its input only once the channel is closed.
            drop(sender);
            let result = reader.join().expect("reading a backup does not panic");
            if has_reader_failed && result.is_err() {
                return result;
            }
            // After a failed download, the reader can only tell that the backup is truncated, and not why.
            downloaded.and(result)
        })
    }

    /// Returns a size that a backup will hardly exceed. If no node tells, it may have any size.
    pub async fn data_bytes(&self) -> u64 {
        self.size().await.map_or(u64::MAX, |size| estimate_bytes(size.keys, size.bytes))
    }

    /// Returns the value of the cluster's setting `backup_to`.
    pub async fn backup_to(&self) -> Option<String> {
        let SettingsView { settings } = self.ask("/v1/config?consistency=stale").await?;
        settings
            .into_iter()
            .find(|setting| setting.name == Setting::BackupTo.name())
            .map(|setting| setting.value)
    }

    async fn size(&self) -> Option<Size> {
        let Usage { total, .. } = self.ask("/v1/usage?limit=1&consistency=stale").await?;
        Some(Size { keys: total.amount.keys, bytes: total.amount.bytes })
    }

    /// Returns the first response of a node.
    async fn ask<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        let timeout = QUESTION_TIMEOUT.min(self.idle_timeout);
        let client = Client::new(Limits { timeout, ..Limits::default() }, self.credentials.clone());
        for Target { address, .. } in &self.targets {
            if let Ok(response) = serde_json::from_slice(&client.get(address, path).await.unwrap_or_default())
            {
                return Some(response);
            }
        }
        None
    }

    async fn begin(&self, client: &Client) -> Result<Download, RequestError> {
        let mut failures = Vec::new();
        for Target { address, path, .. } in &self.targets {
            match client.download_backup(self.format, address, path, self.targets.len() > 1).await {
                Ok(download) => return Ok(download),
                Err(failure) => failures.push(failure),
            }
        }
        Err(RequestError { failures })
    }
}

fn interrupted(error: ClientError) -> Failure {
    Failure::Other(format!(
        "the backup is not saved, because its download was interrupted: {error}. Check the node's log and the network, \
         and run the command again. If the node was only slow, raise --timeout"
    ))
}

/// The keys of the store, and their size with the values.
struct Size {
    keys: u64,
    bytes: u64,
}

/// Reads the bytes of a backup as they arrive. They end when the download does, whether that is complete or not.
pub struct Downloaded {
    pieces: Receiver<Bytes>,
    current: Bytes,
}

impl Read for Downloaded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Ok(next) = self.pieces.recv() else { return Ok(0) };
            self.current = next;
        }
        let count = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
