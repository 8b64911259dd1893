//! Reads one object as a stream, and decrypts and decompresses it.

use std::io;
use std::time::Duration;

use age::{DecryptError, Decryptor};
use futures::io::{AsyncBufRead, AsyncRead, AsyncReadExt, Cursor};
use futures::TryStreamExt;
use tokio::time::timeout;

use super::archive::{path, Archive};
use super::cause::cause;
use super::download::download;
use crate::compression::{Decompressed, Undecodable};
use crate::encryption::Identities;
use crate::error::ArchiveError;
use crate::object::Object;

/// age reads a header of any length into memory. One for the most recipients, all post-quantum, has 26 KB.
const HEADER_BYTES_MAX: u64 = 64 << 10;

pub struct ObjectReader {
    input: Decompressed<Box<dyn AsyncRead + Send + Unpin>>,
    url: String,
    step_timeout: Duration,
}

impl ObjectReader {
    /// # Errors
    /// [`ArchiveError`].
    pub async fn open(
        archive: &Archive,
        cluster_id: &str,
        object: &Object,
        identities: &Identities,
    ) -> Result<Self, ArchiveError> {
        let url = archive.url(cluster_id, object);
        if object.is_encrypted && identities.0.is_empty() {
            return Err(ArchiveError::NeedsKey { object: url });
        }
        let open = async {
            let found = download(archive.store.clone(), path(cluster_id, object)).await;
            let stream = found.map_err(|error| not_read(&url, &error))?;
            let named = url.clone();
            let input =
                stream.map_err(move |error| io::Error::other(not_read(&named, &error))).into_async_read();
            if !object.is_encrypted {
                return Ok(Box::new(input) as Box<dyn AsyncRead + Send + Unpin>);
            }
            let keys = || identities.0.iter().map(|key| &**key as &dyn age::Identity);
            match read_header(input).await.and_then(|header| header.decrypt_async(keys())) {
                Ok(plain) => Ok(Box::new(plain) as _),
                Err(DecryptError::NoMatchingKeys) => Err(ArchiveError::WrongKey { object: url.clone() }),
                Err(DecryptError::Io(error)) => Err(of_stream(&url, error)),
                Err(_) => Err(damaged(&url, "the header of its encryption is invalid")),
            }
        };
        let step_timeout = archive.step_timeout;
        let input = timeout(step_timeout, open).await.map_err(|late| not_read(&url, &late))??;
        Ok(Self { input: Decompressed::new(input), url, step_timeout })
    }

    /// The next bytes: as many as wanted, and fewer only at the end.
    ///
    /// # Errors
    /// [`ArchiveError`]. The reader is unusable afterwards.
    pub async fn read(&mut self, wanted: usize) -> Result<Vec<u8>, ArchiveError> {
        let (mut bytes, mut filled) = (vec![0; wanted], 0);
        while filled < wanted {
            let read = timeout(self.step_timeout, self.input.read(&mut bytes[filled..])).await;
            match read
                .map_err(|late| not_read(&self.url, &late))?
                .map_err(|error| of_stream(&self.url, error))?
            {
                0 => break,
                count => filled += count,
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }

    /// How much of the object was read, not counting what its encryption adds.
    pub fn stored_bytes(&self) -> u64 {
        self.input.stored_bytes()
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// The error for content that is invalid.
    pub fn damaged(&self, reason: impl Into<String>) -> ArchiveError {
        damaged(&self.url, reason)
    }
}

async fn read_header(
    mut input: impl AsyncBufRead + Unpin,
) -> Result<Decryptor<impl AsyncBufRead + Unpin>, DecryptError> {
    let mut beginning = Vec::new();
    (&mut input).take(HEADER_BYTES_MAX).read_to_end(&mut beginning).await?;
    // A decryptor keeps its input, so a limit cannot be lifted after the header. The first one only shows that the header ends.
    Decryptor::new_async_buffered(&beginning[..]).await.map_err(|_| DecryptError::InvalidHeader)?;
    Decryptor::new_async_buffered(Cursor::new(beginning).chain(input)).await
}

fn damaged(url: &str, reason: impl Into<String>) -> ArchiveError {
    ArchiveError::Damaged { object: url.to_owned(), reason: reason.into() }
}

fn not_read(url: &str, error: &(dyn std::error::Error + 'static)) -> ArchiveError {
    match error.downcast_ref() {
        Some(object_store::Error::NotFound { .. }) => ArchiveError::Missing { object: url.to_owned() },
        _ => ArchiveError::Store { action: "read", location: url.to_owned(), cause: cause(error) },
    }
}

/// An error that comes neither from the store nor from decompressing comes from age.
fn of_stream(url: &str, error: io::Error) -> ArchiveError {
    error.downcast().unwrap_or_else(|error| match error.downcast::<Undecodable>() {
        Ok(error) => damaged(url, error.to_string()),
        Err(error) => damaged(url, format!("it cannot be decrypted: {error}")),
    })
}

#[cfg(test)]
mod tests {
    use futures::io::{repeat, BufReader};

    use super::*;

    #[tokio::test]
    async fn a_header_without_an_end_is_not_read_to_the_end() {
        const BYTES: u64 = 16 * HEADER_BYTES_MAX;
        for (beginning, filler) in [("", 0), ("age-encryption.org/v1\n-> ", b'a')] {
            let mut rest = BufReader::new(repeat(filler)).take(BYTES);
            let refused = read_header(Cursor::new(beginning).chain(&mut rest)).await.err();
            assert!(matches!(refused, Some(DecryptError::InvalidHeader)), "{refused:?}");
            assert!(BYTES - rest.limit() <= HEADER_BYTES_MAX);
        }
    }
}
