//! The bytes of an object, over as many connections as it takes.
//!
//! object_store resumes a download, too, but only a few times, and only in the first minutes after its beginning.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{try_unfold, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, Result};

/// In a row, without a byte between them.
const BREAKS_MAX: u32 = 3;

struct Download {
    store: Arc<dyn ObjectStore>,
    path: Path,
    meta: ObjectMeta,
    received_bytes: u64,
    body: BoxStream<'static, Result<Bytes>>,
}

pub(super) async fn download(
    store: Arc<dyn ObjectStore>,
    path: Path,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let found = store.get(&path).await?;
    let download =
        Download { store, path, meta: found.meta.clone(), received_bytes: 0, body: found.into_stream() };
    let pieces = try_unfold(download, |mut download| async move {
        Ok(download.next_piece().await?.map(|piece| (piece, download)))
    });
    Ok(pieces.boxed())
}

impl Download {
    async fn next_piece(&mut self) -> Result<Option<Bytes>> {
        let mut breaks = 0;
        loop {
            match self.body.next().await.transpose() {
                Ok(piece) => {
                    self.received_bytes += piece.as_ref().map_or(0, |piece| piece.len() as u64);
                    return Ok(piece);
                }
                Err(_) if self.received_bytes == self.meta.size => return Ok(None),
                Err(error) if breaks == BREAKS_MAX => return Err(error),
                Err(_) => breaks += 1,
            }
            // Two leaders may write the same name, and encrypt it differently.
            let (if_match, range) = (self.meta.e_tag.clone(), Some(GetRange::Offset(self.received_bytes)));
            let rest = GetOptions { if_match, range, ..GetOptions::default() };
            self.body = self.store.get_opts(&self.path, rest).await?.into_stream();
        }
    }
}
