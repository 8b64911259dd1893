//! Opens what is to be restored or verified: a backup, or a snapshot or data directory of etcd.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Cursor, IsTerminal, Read};
use std::iter::from_fn;
use std::path::Path;

use vaultdb_archive::{is_compressed, Decompressed};
use vaultdb_etcd_data::{is_data_directory, is_database, DataDirectory, Database, MAGIC_END};
use vaultdb_kv::backup::Piece;
use vaultdb_storage::BackupFile;

use crate::commands::backup::packing::{Packing, FIRST_BYTES};
use crate::commands::progress;
use crate::etcd_layout::Layout;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, take_stdin};

/// This limit stops an endless pipe before it fills a large disk. etcd advises against more than 8 GiB.
const PIPE_BYTES_MAX: u64 = 128 << 30;

pub enum Input {
    Backup(BackupInput),
    Etcd(Database),
}

pub struct BackupInput {
    reader: Box<dyn Read>,
    /// The size of the file, or 0 for a pipe.
    bytes: u64,
    pub packing: Packing,
    /// A full backup from an archive is compressed.
    pub is_compressed: bool,
}

impl BackupInput {
    /// Returns the stored bytes. The progress is shown until the reader is dropped.
    pub fn with_progress(self, activity: &str) -> impl Read + use<> {
        let progress = match self.bytes {
            0 => progress::of_bytes(activity),
            bytes => progress::of_total_bytes(activity, bytes),
        };
        progress.wrap_read(self.reader)
    }
}

impl Input {
    /// Returns the name of the input for messages, and the input.
    pub fn open<'a>(file: &'a Path, scratch_dir: &Path) -> Result<(&'a Path, Self), Failure> {
        if is_data_directory(file) {
            if Layout::of(file).database().is_dir() {
                return Err(failed_at(file)(
                    "it is a data directory of VaultDB: give a file from `etcdctl snapshot save`",
                ));
            }
            return Ok((file, Self::Etcd(DataDirectory::open(file).map_err(failed_at(file))?.database)));
        }
        let (name, mut reader, bytes): (_, Box<dyn Read>, _) = if is_standard_stream(file) {
            let stdin = take_stdin().map_err(Failure::usage)?;
            if stdin.is_terminal() {
                return Err(Failure::usage(
                    "standard input is a terminal: pipe a backup into it, or give its file",
                ));
            }
            (Path::new("standard input"), Box::new(stdin), 0)
        } else {
            let opened = File::open(file).map_err(failed_at(file))?;
            let bytes = opened.metadata().map_or(0, |found| found.len());
            (file, Box::new(opened), bytes)
        };
        let mut magic = Vec::new();
        reader
            .by_ref()
            .take(MAGIC_END.max(FIRST_BYTES) as u64)
            .read_to_end(&mut magic)
            .map_err(failed_at(name))?;
        let is_etcd = is_database(&magic);
        let packing = Packing::of(&magic);
        let is_compressed = is_compressed(&magic);
        // A pipe cannot be rewound, so the bytes that were read are put back in front of it.
        let reader = Box::new(Cursor::new(magic).chain(reader));
        if !is_etcd {
            return Ok((name, Self::Backup(BackupInput { reader, bytes, packing, is_compressed })));
        }
        let opened = if bytes > 0 { File::open(file) } else { copy_of_pipe(reader, scratch_dir) };
        let database = Database::open(opened.map_err(failed_at(name))?).map_err(failed_at(name))?;
        Ok((name, Self::Etcd(database)))
    }
}

/// Verifies the pieces of an [`Input::Backup`] on their way, and shows the progress. It may be a full backup from an archive.
pub fn read_backup(
    name: &Path,
    input: BackupInput,
    activity: &str,
) -> impl Iterator<Item = Result<Piece, Failure>> + use<> {
    let packing = input.packing;
    let mut backup = BackupFile::new(name, Decompressed::of_file(input.with_progress(activity)));
    let name = name.to_owned();
    from_fn(move || backup.next_piece().map_err(|error| packing.explain(&name, error.into())).transpose())
}

/// A snapshot cannot be read from front to back, so one from a pipe needs a copy.
fn copy_of_pipe(pipe: impl Read, scratch_dir: &Path) -> io::Result<File> {
    let mut copy = tempfile::tempfile_in(scratch_dir)?;
    match io::copy(&mut pipe.take(PIPE_BYTES_MAX), &mut copy)? {
        PIPE_BYTES_MAX => {
            Err(io::Error::other(format!("a pipe may have {PIPE_BYTES_MAX} bytes: give a file")))
        }
        _ => Ok(copy),
    }
}

pub fn failed_at<E: Display>(path: &Path) -> impl Fn(E) -> Failure + Copy + '_ {
    move |error| Failure::Other(format!("{}: {error}", path.display()))
}
