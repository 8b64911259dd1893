//! Reads backup files and verifies them.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use vaultdb_kv::backup::{BackupDamage, BackupDecoder, BackupHeader, BackupSummary, DecodeError, Piece};
use vaultdb_kv::SHA256_BYTES;

use crate::error::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is {damage}", path.display())]
    Damaged { path: PathBuf, damage: BackupDamage },
    #[error(transparent)]
    UnknownFormat(StorageError),
}

/// Reads a backup in pieces, in constant memory.
#[derive(Debug)]
pub struct BackupFile<R = File> {
    path: PathBuf,
    source: BufReader<R>,
    decoder: BackupDecoder,
    buffer: Vec<u8>,
    /// The bytes that followed the trailer.
    padding: Vec<u8>,
}

impl BackupFile {
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(|source| BackupError::Io { path: path.into(), source })?;
        Ok(Self::new(path, file))
    }
}

impl<R: Read> BackupFile<R> {
    /// `path` names the source in errors.
    pub fn new(path: &Path, source: R) -> Self {
        let source = BufReader::new(source);
        Self {
            path: path.into(),
            source,
            decoder: BackupDecoder::default(),
            buffer: Vec::new(),
            padding: Vec::new(),
        }
    }

    /// Reads the source to its end and verifies all checksums.
    pub fn verify(&mut self) -> Result<(BackupHeader, BackupSummary), BackupError> {
        let mut header = None;
        loop {
            match self.next_piece()? {
                Some(Piece::Header(found)) => header = Some(found),
                Some(Piece::Credentials(_) | Piece::Leases(_) | Piece::Block(_)) => {}
                Some(Piece::End(summary)) => {
                    return Ok((header.expect("the header comes before the end"), summary))
                }
                None => unreachable!("the end comes before there is nothing more"),
            }
        }
    }

    /// Returns the SHA-256 of the whole source, once its end has been read.
    pub fn source_sha256(&self) -> [u8; SHA256_BYTES] {
        let mut hash = self.decoder.hash();
        hash.update(&self.padding);
        hash.digest()
    }

    /// Returns the next piece, or `None` after the end. Data after the end is an error.
    pub fn next_piece(&mut self) -> Result<Option<Piece>, BackupError> {
        loop {
            let wanted = self.decoder.wants();
            if wanted == 0 {
                return Ok(None);
            }
            let got = self.fill(wanted)?;
            if got < wanted {
                return Err(self.damaged(self.decoder.cut_off(got)));
            }
            let piece = self.decoder.take(&self.buffer).map_err(|error| match error {
                DecodeError::Damaged(damage) => self.damaged(damage),
                DecodeError::UnknownFormat { .. } => {
                    BackupError::UnknownFormat(StorageError::unknown_format(self.path.display(), error))
                }
            })?;
            if let Some(Piece::End(_)) = &piece {
                let padding = self.decoder.padding();
                if self.fill(padding.len() + 1)? > 0 && self.buffer != padding {
                    return Err(self.damaged(self.decoder.cut_off(0)));
                }
                self.padding = std::mem::take(&mut self.buffer);
            }
            if piece.is_some() {
                return Ok(piece);
            }
        }
    }

    /// Reads `wanted` bytes into the buffer, fewer only at the end of the file.
    fn fill(&mut self, wanted: usize) -> Result<usize, BackupError> {
        self.buffer.clear();
        let read = self.source.by_ref().take(wanted as u64).read_to_end(&mut self.buffer);
        read.map_err(|source| BackupError::Io { path: self.path.clone(), source })
    }

    fn damaged(&self, damage: BackupDamage) -> BackupError {
        BackupError::Damaged { path: self.path.clone(), damage }
    }
}
