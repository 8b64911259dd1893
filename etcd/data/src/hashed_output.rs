//! Appends the SHA-256 to a snapshot while that is written.

use std::io::{self, Write};
use std::sync::mpsc::{sync_channel, SyncSender};
use std::thread;

use vaultdb_kv::Sha256;

const BLOCK_BYTES: usize = 256 << 10;
/// The limit for blocks that wait to be hashed.
const BLOCKS_MAX: usize = 4;

/// Writes what `produce` writes, and then its hash. Hashing takes as long as producing, so it runs on a thread of its own.
///
/// If `produce` fails, no hash is written. So no reader takes a part of a snapshot for the whole.
pub(crate) fn write_hashed(
    mut out: impl Write + Send,
    produce: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let (sender, blocks) = sync_channel::<Vec<u8>>(BLOCKS_MAX);
    let hash_and_write = || -> io::Result<Sha256> {
        let mut hash = Sha256::default();
        for block in blocks {
            hash.update(&block);
            out.write_all(&block)?;
        }
        Ok(hash)
    };
    let hash = thread::scope(|scope| {
        let hashing =
            thread::Builder::new().name("snapshot-hash".into()).spawn_scoped(scope, hash_and_write)?;
        let mut blocks = Blocks { sender, current: Vec::with_capacity(BLOCK_BYTES) };
        let produced = produce(&mut blocks).and_then(|()| blocks.flush());
        // Closing the channel ends the loop of the hashing thread.
        drop(blocks);
        // An error of `out` comes first, because it also makes `produce` fail.
        let hash = hashing.join().expect("hashing does not panic")?;
        produced.map(|()| hash)
    })?;
    out.write_all(&hash.digest())?;
    out.flush()
}

struct Blocks {
    sender: SyncSender<Vec<u8>>,
    current: Vec<u8>,
}

impl Write for Blocks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.current.len() == BLOCK_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(BLOCK_BYTES - self.current.len());
        self.current.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let block = std::mem::replace(&mut self.current, Vec::with_capacity(BLOCK_BYTES));
        self.sender.send(block).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &[u8] = &[7; 20 * BLOCK_BYTES + 1];

    #[test]
    fn only_complete_content_gets_its_hash() {
        let mut out = Vec::new();
        write_hashed(&mut out, |out| out.write_all(CONTENT)).expect("written");
        assert!(out == [CONTENT, &Sha256::of(CONTENT)].concat());

        let mut out = Vec::new();
        let failed = write_hashed(&mut out, |out| out.write_all(CONTENT).and(Err(io::Error::other("no"))));
        assert_eq!(failed.expect_err("not produced").to_string(), "no");
        assert!(CONTENT.starts_with(&out));
    }

    #[test]
    fn the_error_of_the_output_is_reported() {
        let failed = write_hashed(&mut [0; 100][..], |out| out.write_all(CONTENT));
        assert_eq!(failed.expect_err("too small").kind(), io::ErrorKind::WriteZero);
    }
}
