//! Compresses, encrypts and writes one object: with one request if it is small, otherwise in parts.
//!
//! Invariant: the object appears only in [`ObjectWriter::finish`]. The parts of one that is dropped before are discarded.

use std::collections::VecDeque;
use std::future::{ready, Future};
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectStoreExt, PutMode, PutPayload};
use tokio::runtime::Handle;
use tokio::sync::RwLock;
use tokio::task::{spawn_blocking, JoinSet};
use tokio::time::timeout;

use super::archive::{path, Archive, STEP_TIMEOUT};
use super::cause::cause;
use super::directory;
use super::location::Location;
use crate::compression::Compression;
use crate::encryption::{Encryption, Recipients};
use crate::error::ArchiveError;
use crate::object::Object;

const WRITE: &str = "write to";
/// S3 accepts no more parts than this. Cloudflare's R2 also demands that all but the last have the same size.
const PARTS_MAX: u64 = 10_000;
const PART_BYTES_MIN: u64 = 8 << 20;
/// Two parts are in memory: one is sent while the next is filled. This allows objects of 625 GiB.
const PART_BYTES_MAX: u64 = 64 << 20;
/// An object may be this many times as large as expected.
const ESTIMATE_MARGIN: u64 = 2;
/// The size of the lengths, revisions, version and lease of a key in a backup, rounded up.
const RECORD_OVERHEAD_BYTES: u64 = 40;

/// Each task that discards the parts of an object holds a read lock.
static DISCARDS: RwLock<()> = RwLock::const_new(());

pub struct ObjectWriter {
    compression: Compression,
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
    /// Holds the task that sends the previous part. A set ends its tasks when it is dropped.
    sending: JoinSet<Result<(), ArchiveError>>,
    parts: u64,
    part_bytes: u64,
}

impl ObjectWriter {
    /// Begins an object. The writer sets [`Object::is_encrypted`] and [`Object::bytes`] by itself. The `bytes` that are given are an
    /// estimate, which matters only for an object of tens of gigabytes.
    pub fn begin(archive: &Archive, cluster_id: &str, object: Object, recipients: &Recipients) -> Self {
        let upload = Upload {
            archive: archive.clone(),
            cluster_id: cluster_id.to_owned(),
            object: Object { is_encrypted: !recipients.is_empty(), bytes: 0, ..object },
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            multipart: None,
            sending: JoinSet::new(),
            parts: 0,
            part_bytes: match archive.location() {
                Location::S3 { .. } => part_bytes(object.bytes),
                Location::Directory(_) => PART_BYTES_MIN,
            },
        };
        Self { compression: Compression::default(), encryption: Encryption::begin(recipients), upload }
    }

    /// Appends these pieces to the object.
    ///
    /// # Errors
    /// Fails with [`ArchiveError::Store`]. The writer is unusable afterwards.
    pub async fn write(&mut self, pieces: impl IntoIterator<Item = Bytes>) -> Result<(), ArchiveError> {
        for piece in pieces {
            for frame in self.compression.push(piece).await {
                self.upload.push(self.encryption.push(frame)).await?;
            }
        }
        Ok(())
    }

    /// Returns the object once it is durable. An existing object of the same name counts as this one, because it has the same revisions.
    ///
    /// # Errors
    /// Fails with [`ArchiveError::Store`]. The object may exist all the same, but only whole.
    pub async fn finish(self) -> Result<Object, ArchiveError> {
        let Self { compression, mut encryption, mut upload } = self;
        for frame in compression.finish().await {
            upload.push(encryption.push(frame)).await?;
        }
        upload.push(encryption.end()).await?;
        if upload.multipart.is_some() && upload.unsent_bytes > 0 {
            upload.send_part(upload.unsent_bytes).await?;
        }
        upload.wait_for_part().await?;
        upload.publish().await?;
        // The upload is complete, so dropping it must not abort it.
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
        while self.unsent_bytes >= self.part_bytes {
            self.send_part(self.part_bytes).await?;
        }
        Ok(())
    }

    /// Starts to send a part, once the previous one has arrived.
    async fn send_part(&mut self, bytes: u64) -> Result<(), ArchiveError> {
        if self.parts == PARTS_MAX && matches!(self.archive.location(), Location::S3 { .. }) {
            let mebibytes = self.part_bytes >> 20;
            let cause =
                format!("the backup exceeds {PARTS_MAX} parts of {mebibytes} MiB: back up to a directory");
            return Err(self.archive.failed(WRITE, cause));
        }
        self.wait_for_part().await?;
        let payload = self.take(bytes);
        let path = self.path();
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(self.archive.step(WRITE, begin_multipart(&self.archive, path)).await?),
        };
        self.parts += 1;
        let sent = multipart.put_part(payload);
        let archive = self.archive.clone();
        self.sending.spawn(async move { archive.step(WRITE, sent).await });
        Ok(())
    }

    async fn wait_for_part(&mut self) -> Result<(), ArchiveError> {
        self.sending.join_next().await.map_or(Ok(()), |sent| sent.expect("sending does not panic"))
    }

    /// Makes the object appear.
    async fn publish(&mut self) -> Result<(), ArchiveError> {
        let archive = self.archive.clone();
        let Some(multipart) = &mut self.multipart else { return archive.step(WRITE, self.put()).await };
        let Err(error) = archive.step(WRITE, multipart.complete()).await else { return Ok(()) };
        // If a response is lost, S3 no longer knows the upload that it has completed. In a directory, the name may not be durable.
        let is_s3 = matches!(archive.location(), Location::S3 { .. });
        (is_s3 && archive.step(WRITE, self.is_listed()).await == Ok(true)).then_some(()).ok_or(error)
    }

    /// Writes a small object with one request.
    async fn put(&mut self) -> Result<(), Error> {
        let (payload, path) = (self.take(self.unsent_bytes), self.path());
        let Archive { store, lacks_conditions, .. } = self.archive.clone();
        if !lacks_conditions.load(Relaxed) {
            match store.put_opts(&path, payload.clone(), PutMode::Create.into()).await {
                // S3 also responds so if a concurrent request is in the way, which may still fail. So a listing must show the object.
                Err(error @ Error::AlreadyExists { .. }) => {
                    return self.is_listed().await?.then_some(()).ok_or(error)
                }
                Err(error) if refuses_conditions(&error) => lacks_conditions.store(true, Relaxed),
                done => return done.map(drop),
            }
        }
        store.put(&path, payload).await.map(drop)
    }

    fn is_listed(&self) -> impl Future<Output = Result<bool, Error>> + use<> {
        let object = self.object;
        let names = self.archive.names(&self.cluster_id, object.folder(), object.revision);
        names.try_any(move |found| ready(Object { bytes: object.bytes, ..found } == object))
    }

    /// Takes the first `bytes` of the unsent data.
    fn take(&mut self, bytes: u64) -> PutPayload {
        assert!(bytes <= self.unsent_bytes, "only data that was pushed can be sent");
        self.unsent_bytes -= bytes;
        let mut left = bytes;
        let mut pieces = Vec::new();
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
            let discarding = DISCARDS.try_read();
            let (location, name) = (self.archive.location().clone(), self.path());
            runtime.spawn(async move {
                let _discarding = discarding;
                // If this fails, too, the parts stay until the bucket's lifecycle rule removes them.
                let _ = timeout(STEP_TIMEOUT, multipart.abort()).await;
                // Once the last sync of a file has begun, object_store no longer removes it.
                if let Location::Directory(root) = location {
                    let _ =
                        spawn_blocking(move || directory::remove_unfinished(&root.join(name.as_ref()))).await;
                }
                // Closing a file may wait for its disk.
                spawn_blocking(move || drop(multipart));
            });
        }
    }
}

/// Waits until the parts of all dropped writers are discarded. A command calls this before it exits, which would end those tasks.
pub async fn wait_for_discards() {
    // The write lock is free only once no task holds a read lock.
    let _no_discards = DISCARDS.write().await;
}

/// Begins an upload in parts. For a directory, this runs on the blocking pool: unlike in its other calls, object_store creates the file on
/// the calling thread.
async fn begin_multipart(archive: &Archive, path: Path) -> Result<Box<dyn MultipartUpload>, Error> {
    let store = archive.store.clone();
    let begin = async move { store.put_multipart(&path).await };
    match archive.location() {
        Location::S3 { .. } => begin.await,
        Location::Directory(_) => spawn_blocking(move || Handle::current().block_on(begin)).await?,
    }
}

/// Returns whether the error means that the store cannot write "only if absent". That is true of a server without `If-None-Match`, and of a
/// file system without hard links.
fn refuses_conditions(error: &Error) -> bool {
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

/// Estimates the size of a full backup of this many keys, which have this many bytes with their values.
pub fn estimate_bytes(keys: u64, bytes: u64) -> u64 {
    keys.saturating_mul(RECORD_OVERHEAD_BYTES).saturating_add(bytes)
}

fn part_bytes(expected_bytes: u64) -> u64 {
    (expected_bytes / PARTS_MAX * ESTIMATE_MARGIN)
        .next_multiple_of(1 << 20)
        .clamp(PART_BYTES_MIN, PART_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_small_unless_the_object_needs_larger_ones() {
        let mebibytes = [0, 39 << 30, 100 << 30, 312 << 30, u64::MAX].map(|bytes| part_bytes(bytes) >> 20);
        assert_eq!(mebibytes, [8, 8, 21, 64, 64]);
    }
}
