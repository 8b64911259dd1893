//! Encrypts and writes one object: with one request if it is small, otherwise in parts.
//!
//! Invariant: the object appears only in [`ObjectWriter::finish`]. The parts of one that is dropped before are discarded.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectStoreExt, PutMode, PutPayload};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::archive::{path, Archive, STEP_TIMEOUT};
use super::cause::cause;
use super::location::Location;
use crate::encryption::{Encryption, Recipients};
use crate::error::ArchiveError;
use crate::object::Object;

const WRITE: &str = "write to";
/// S3 takes at most 10,000 parts, of 5 MiB to 5 GiB each, except for the last.
const PART_BYTES_MIN: u64 = 8 << 20;
const PART_BYTES_MAX: u64 = 5 << 30;
/// The size of the object is not known in advance. So after this many parts, they double every [`PARTS_PER_SIZE`].
const SMALLEST_PARTS: u32 = 5_000;
const PARTS_PER_SIZE: u32 = 500;

pub struct ObjectWriter {
    encryption: Encryption,
    upload: Upload,
}

struct Upload {
    archive: Archive,
    cluster_id: String,
    object: Object,
    unsent: VecDeque<Bytes>,
    unsent_bytes: u64,
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: u32,
}

impl ObjectWriter {
    /// Sets [`Object::is_encrypted`] and [`Object::bytes`] by itself.
    pub fn begin(archive: &Archive, cluster_id: &str, object: Object, recipients: &Recipients) -> Self {
        let upload = Upload {
            archive: archive.clone(),
            cluster_id: cluster_id.to_owned(),
            object: Object { is_encrypted: !recipients.is_empty(), bytes: 0, ..object },
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            multipart: None,
            parts: 0,
        };
        Self { encryption: Encryption::begin(recipients), upload }
    }

    /// # Errors
    /// [`ArchiveError::Store`]. The writer is unusable afterwards.
    pub async fn write(&mut self, pieces: impl IntoIterator<Item = Bytes>) -> Result<(), ArchiveError> {
        for piece in pieces {
            self.upload.push(self.encryption.push(piece)).await?;
        }
        Ok(())
    }

    /// Returns the object once it is durable. One of the same name counts as this one: it has the same revisions.
    ///
    /// # Errors
    /// [`ArchiveError::Store`]. The object may exist all the same, but only whole.
    pub async fn finish(self) -> Result<Object, ArchiveError> {
        let Self { encryption, mut upload } = self;
        upload.push(encryption.end()).await?;
        if upload.multipart.is_some() && upload.unsent_bytes > 0 {
            upload.send_part(upload.unsent_bytes).await?;
        }
        match &mut upload.multipart {
            Some(multipart) => drop(upload.archive.step(WRITE, multipart.complete()).await?),
            None => upload.put().await?,
        }
        upload.multipart = None;
        Ok(upload.object)
    }
}

impl Upload {
    async fn push(&mut self, pieces: Vec<Bytes>) -> Result<(), ArchiveError> {
        let bytes: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.unsent.extend(pieces);
        self.unsent_bytes += bytes;
        self.object.bytes += bytes;
        while self.unsent_bytes >= part_bytes(self.parts) {
            self.send_part(part_bytes(self.parts)).await?;
        }
        Ok(())
    }

    /// Exactly this many bytes: some stores accept only parts of one size.
    async fn send_part(&mut self, bytes: u64) -> Result<(), ArchiveError> {
        let (payload, path) = (self.take(bytes), self.path());
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(self.archive.step(WRITE, begin_multipart(&self.archive, path)).await?),
        };
        self.parts += 1;
        self.archive.step(WRITE, multipart.put_part(payload)).await
    }

    async fn put(&mut self) -> Result<(), ArchiveError> {
        let (payload, path) = (self.take(self.unsent_bytes), self.path());
        let (archive, cluster_id, object) = (&self.archive, &self.cluster_id, self.object);
        let put = async {
            match archive.store.put_opts(&path, payload.clone(), PutMode::Create.into()).await {
                // S3 also answers so if a concurrent request is in the way, which may still fail.
                Err(error @ Error::AlreadyExists { .. }) => {
                    let names = archive.names(cluster_id, object.folder(), object.revision);
                    let exists = names
                        .try_any(|found| async move { Object { bytes: object.bytes, ..found } == object });
                    exists.await?.then_some(()).ok_or(error)
                }
                Err(error) if lacks_conditions(&error) => archive.store.put(&path, payload).await.map(drop),
                done => done.map(drop),
            }
        };
        archive.step(WRITE, put).await
    }

    fn take(&mut self, bytes: u64) -> PutPayload {
        self.unsent_bytes -= bytes;
        let (mut left, mut pieces) = (bytes, Vec::new());
        while let Some(first) = self.unsent.front_mut().filter(|_| left > 0) {
            let piece = first.split_to(first.len().min(usize::try_from(left).unwrap_or(usize::MAX)));
            if first.is_empty() {
                self.unsent.pop_front();
            }
            left -= piece.len() as u64;
            pieces.push(piece);
        }
        pieces.into_iter().collect()
    }

    fn path(&self) -> Path {
        path(&self.cluster_id, self.object)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(mut multipart), Ok(runtime)) = (self.multipart.take(), Handle::try_current()) {
            runtime.spawn(async move {
                // If this fails, too, the parts stay until the bucket's lifecycle rule removes them.
                drop(timeout(STEP_TIMEOUT, multipart.abort()).await);
                // Closing a file may wait for its disk.
                spawn_blocking(move || drop(multipart));
            });
        }
    }
}

/// For a directory, object_store creates the file on the thread that asks, unlike in its other calls.
async fn begin_multipart(archive: &Archive, path: Path) -> Result<Box<dyn MultipartUpload>, Error> {
    let store = archive.store.clone();
    let begin = async move { store.put_multipart(&path).await };
    match archive.location() {
        Location::S3 { .. } => begin.await,
        Location::Directory(_) => spawn_blocking(move || Handle::current().block_on(begin)).await?,
    }
}

/// Whether the store cannot write "only if absent": a server without `If-None-Match`, or a file system without hard links.
fn lacks_conditions(error: &Error) -> bool {
    let cause = cause(error);
    matches!(error, Error::NotImplemented { .. })
        || [
            "NotImplemented",
            "501 Not Implemented",
            "Operation not permitted",
            "not supported",
            "not implemented",
        ]
        .iter()
        .any(|words| cause.contains(words))
}

/// The size of the part that follows this many.
fn part_bytes(parts: u32) -> u64 {
    let doublings = parts.checked_sub(SMALLEST_PARTS).map_or(0, |later| later / PARTS_PER_SIZE + 1);
    PART_BYTES_MIN.saturating_mul(2u64.saturating_pow(doublings)).min(PART_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_within_the_limits_of_s3_and_hold_five_tebibytes() {
        let sizes = || (0..10_000).map(part_bytes);
        assert!(sizes().all(|bytes| (5 << 20..=5 << 30).contains(&bytes)));
        assert!(sizes().sum::<u64>() >= 5 << 40);
    }
}
