//! Compresses objects with Zstandard, in frames that are independent of each other.
//!
//! Invariant: an object expands by at most [`RATIO_MAX`] after its first frame. The writer pads what would shrink further, so the
//! reader can refuse any object that expands more.

use std::io::{self, ErrorKind, Read};

use bytes::{BufMut, Bytes, BytesMut};
use futures::io::{AllowStdIo, AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use futures::FutureExt;
use tokio::task::{spawn_blocking, JoinHandle};
use zstd::stream::raw::{DParameter, Decoder, Operation};

const LEVEL: i32 = 3;
/// The size of a frame, as a power of two. A reader needs as much memory as one frame has.
const FRAME_BYTES_LOG: u32 = 20;
const FRAME_BYTES: usize = 1 << FRAME_BYTES_LOG;
const RATIO_MAX: usize = 256;
/// These numbers begin a frame, and a frame that readers skip (RFC 8878).
const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
const SKIPPABLE_MAGIC: u32 = 0x184D_2A50;

/// Compresses one object. The blocking pool works on one frame while the caller fills the next.
#[derive(Default)]
pub(crate) struct Compression {
    unwritten: BytesMut,
    running: Option<JoinHandle<Bytes>>,
}

impl Compression {
    /// Returns compressed frames. The newest full frame is still being compressed, so a later call returns that one.
    pub async fn push(&mut self, mut plain: Bytes) -> Vec<Bytes> {
        let mut frames = Vec::new();
        while !plain.is_empty() {
            let room = FRAME_BYTES - self.unwritten.len();
            let taken = plain.split_to(plain.len().min(room));
            self.unwritten.put(taken);
            if self.unwritten.len() == FRAME_BYTES {
                frames.extend(self.start_frame().await);
            }
        }
        frames
    }

    /// Returns the remaining frames.
    pub async fn finish(mut self) -> Vec<Bytes> {
        let previous = self.start_frame().await;
        let last = self.wait_for_frame().await;
        previous.into_iter().chain(last).collect()
    }

    /// Starts to compress the unwritten bytes, once the previous frame is done. Returns that frame.
    async fn start_frame(&mut self) -> Option<Bytes> {
        let previous = self.wait_for_frame().await;
        let plain = std::mem::take(&mut self.unwritten);
        self.running = Some(spawn_blocking(move || compress(&plain)));
        previous
    }

    async fn wait_for_frame(&mut self) -> Option<Bytes> {
        Some(self.running.take()?.await.expect("compressing does not panic"))
    }
}

fn compress(plain: &[u8]) -> Bytes {
    let mut frame = zstd::bulk::compress(plain, LEVEL).expect("the level is valid");
    // A frame that is too small for `RATIO_MAX` is padded with a frame that readers skip.
    let missing_bytes = (plain.len() / RATIO_MAX).saturating_sub(frame.len());
    if missing_bytes > 0 {
        frame.put_u32_le(SKIPPABLE_MAGIC);
        frame.put_u32_le(missing_bytes as u32);
        frame.put_bytes(0, missing_bytes);
    }
    // The library has reserved room for the worst case, which the conversion frees.
    frame.into_boxed_slice().into()
}

/// Reads the content of an object or a backup file, whether that is compressed or not.
pub struct Decompressed<R> {
    input: BufReader<R>,
    decoder: Option<Decoder<'static>>,
    is_within_frame: bool,
    stored_bytes: u64,
    plain_bytes: u64,
}

impl<R: AsyncRead + Unpin> Decompressed<R> {
    pub(crate) fn new(input: R) -> Self {
        Self {
            input: BufReader::new(input),
            decoder: None,
            is_within_frame: false,
            stored_bytes: 0,
            plain_bytes: 0,
        }
    }

    /// Returns how much of the input has been read.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Reads plain bytes. It returns 0 only at the end of the input.
    pub(crate) async fn read(&mut self, plain: &mut [u8]) -> io::Result<usize> {
        if self.stored_bytes == 0 && is_compressed(self.input.fill_buf().await?) {
            let decoder = self.decoder.insert(Decoder::new()?);
            // This limits the memory that a damaged or foreign frame can demand.
            decoder.set_parameter(DParameter::WindowLogMax(FRAME_BYTES_LOG))?;
        }
        let Some(decoder) = &mut self.decoder else {
            let count = self.input.read(plain).await?;
            self.stored_bytes += count as u64;
            return Ok(count);
        };
        loop {
            let stored = self.input.fill_buf().await?;
            let is_at_end = stored.is_empty();
            if is_at_end && !self.is_within_frame {
                return Ok(0);
            }
            let step = decoder.run_on_buffers(stored, plain).map_err(|error| invalid(&error.to_string()))?;
            self.input.consume_unpin(step.bytes_read);
            self.is_within_frame = step.remaining > 0;
            self.stored_bytes += step.bytes_read as u64;
            self.plain_bytes += step.bytes_written as u64;
            if self.plain_bytes > FRAME_BYTES as u64 + self.stored_bytes * RATIO_MAX as u64 {
                return Err(invalid(&format!("it expands to more than {RATIO_MAX} times its size")));
            }
            match step.bytes_written {
                0 if is_at_end => return Err(invalid("it is truncated")),
                0 => {}
                count => return Ok(count),
            }
        }
    }
}

/// Returns whether an object or a file with this beginning is compressed. The first read may return less than the whole magic number.
pub fn is_compressed(beginning: &[u8]) -> bool {
    !beginning.is_empty() && beginning.iter().zip(MAGIC).all(|(found, expected)| *found == expected)
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, Undecodable(reason.to_owned()))
}

#[derive(Debug, thiserror::Error)]
#[error("it cannot be decompressed: {0}")]
pub(crate) struct Undecodable(String);

impl<R: Read> Decompressed<AllowStdIo<R>> {
    pub fn of_file(input: R) -> Self {
        Self::new(AllowStdIo::new(input))
    }
}

impl<R: Read> Read for Decompressed<AllowStdIo<R>> {
    fn read(&mut self, plain: &mut [u8]) -> io::Result<usize> {
        Decompressed::read(self, plain).now_or_never().expect("a blocking input is always ready")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn compressed(plain: &[u8]) -> Vec<u8> {
        let mut compression = Compression::default();
        let mut frames = Vec::new();
        for piece in plain.chunks(700_000) {
            frames.extend(compression.push(Bytes::copy_from_slice(piece)).await);
        }
        frames.extend(compression.finish().await);
        frames.concat()
    }

    fn decompressed(stored: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        Decompressed::of_file(stored).read_to_end(&mut plain).map(|_| plain)
    }

    #[tokio::test]
    async fn whatever_was_written_is_read_however_well_it_compresses() {
        let text = Vec::from_iter((0..400_000).flat_map(|number: u32| number.to_string().into_bytes()));
        for plain in [vec![], vec![0; FRAME_BYTES], vec![0; 40 * FRAME_BYTES + 1], text] {
            let stored = compressed(&plain).await;
            assert!(plain.is_empty() || stored.len() < plain.len() / 2);
            assert!(decompressed(&stored).expect("valid") == plain);
            assert!(zstd::decode_all(&stored[..]).expect("standard") == plain);
            assert!(decompressed(&plain).expect("it is not compressed") == plain);
        }
    }

    #[tokio::test]
    async fn an_object_that_is_truncated_or_expands_without_end_is_refused() {
        let stored = compressed(&[7; 100_000]).await;
        let first_frame = zstd::zstd_safe::find_frame_compressed_size(&stored).expect("valid");
        assert!(
            (1..stored.len()).all(|length| length == first_frame || decompressed(&stored[..length]).is_err())
        );

        let frame = zstd::bulk::compress(&vec![0; FRAME_BYTES], LEVEL).expect("valid");
        let mut plain = Vec::new();
        let error =
            Decompressed::of_file(&frame.repeat(100_000)[..]).read_to_end(&mut plain).expect_err("a bomb");
        assert!(error.to_string().contains("expands") && plain.len() < 2 * FRAME_BYTES, "{error}");
        let wide = zstd::bulk::compress(&vec![0; 2 * FRAME_BYTES], LEVEL).expect("valid");
        assert!(decompressed(&wide).is_err());
    }
}
