//! Saves and verifies backup files.
//!
//! Invariant: a file with the name that was given is a complete backup.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::thread;

use sha2::{Digest, Sha256};
use vaultdb_archive::Decompressed;
use vaultdb_etcd_data::{Database, EtcdDataError};
use vaultdb_kv::backup::Piece;
use vaultdb_kv::text::hex;
use vaultdb_kv::{BackupHeader, BackupSummary};
use vaultdb_storage::BackupFile;

use super::download::Nodes;
use super::input::{failed_at, Input};
use crate::commands::block_on::block_on;
use crate::commands::output::{print, remark};
use crate::commands::progress;
use crate::failure::Failure;
use crate::input_file::is_standard_stream;

const HASHES: &str = "file_sha256 is what sha256sum prints; sha256 is the checksum inside the file";

pub fn save(file: &Path, nodes: &Nodes) -> Result<(), Failure> {
    if !is_standard_stream(file) {
        return print(save_to_file(file, nodes)?.report(file, "saved"));
    }
    remark(save_to_stdout(nodes)?.report(Path::new("the backup"), "saved").trim_end());
    Ok(())
}

/// The error names the place of the damage.
pub fn check(file: &Path) -> Result<(), Failure> {
    let progress = progress::of_time("verifying");
    let scratch_dir = std::env::temp_dir();
    let report = match Input::open(file, &scratch_dir)? {
        (name, Input::Backup(input)) => verify(name, input.reader)
            .map_err(|failure| input.packing.explain(name, failure))?
            .report(name, "intact"),
        (name, Input::Etcd(database)) => {
            verify_etcd(name, &database, &scratch_dir).map_err(failed_at(name))?
        }
    };
    drop(progress);
    print(report)
}

/// Reads all that a restore would read, and returns the report.
fn verify_etcd(name: &Path, database: &Database, scratch_dir: &Path) -> Result<String, EtcdDataError> {
    let mut keys = 0;
    for piece in database.pieces(scratch_dir)? {
        if let Piece::Block(records) = piece? {
            keys += records.len();
        }
    }
    let verdict = if database.has_checksum { "intact" } else { "readable, but has no checksum" };
    Ok(format!(
        "{} is {verdict}\nformat: etcd\nrevision: {}\nkeys: {keys}\ncredentials: {}\n",
        name.display(),
        database.revision,
        database.credentials()?
    ))
}

struct Verified {
    header: BackupHeader,
    summary: BackupSummary,
    file_hash: Sha256,
}

impl Verified {
    fn report(self, file: &Path, done: &str) -> String {
        let content = describe(&self.header, &self.summary).join("\n");
        let file_hash = hex(&self.file_hash.finalize());
        format!("{} is {done}\n{content}\nfile_sha256: {file_hash}\nnote: {HASHES}\n", file.display())
    }
}

/// Hashes what is read through it.
struct Hashing<'h, R>(R, &'h mut Sha256);

impl<R: Read> Read for Hashing<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.update(&buffer[..*count]))
    }
}

fn verify(name: &Path, source: impl Read) -> Result<Verified, Failure> {
    let mut file_hash = Sha256::new();
    let verified = BackupFile::new(name, Decompressed::of_file(Hashing(source, &mut file_hash))).verify();
    let (header, summary) = verified.map_err(Failure::other)?;
    Ok(Verified { header, summary, file_hash })
}

fn verify_file(file: &Path) -> Result<Verified, Failure> {
    let _progress = progress::of_time("verifying");
    verify(file, File::open(file).map_err(failed_at(file))?)
}

fn save_to_file(file: &Path, nodes: &Nodes) -> Result<Verified, Failure> {
    save_as(file, |partial, out| {
        let mut out = BufWriter::new(out);
        let failed = failed_at(partial);
        block_on(nodes.download(async |piece| out.write_all(piece).map_err(failed)))?;
        out.flush().map_err(failed)?;
        verify_file(partial)
    })
}

/// `write` gets a new file and its name. Once that has succeeded and the file is durable, it replaces `file`.
pub(super) fn save_as<T>(
    file: &Path,
    write: impl FnOnce(&Path, &File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut partial = file.as_os_str().to_owned();
    partial.push(format!(".partial-{}", std::process::id()));
    let partial = PathBuf::from(partial);
    let out = File::create_new(&partial).map_err(failed_at(&partial));
    let saved = out.and_then(|out| {
        let written = write(&partial, &out)?;
        out.sync_all().map_err(failed_at(&partial))?;
        let renamed = fs::rename(&partial, file).and_then(|()| File::open(parent(file))?.sync_all());
        renamed.map(|()| written).map_err(failed_at(file))
    });
    if saved.is_err() {
        // The partial file may not exist.
        let _ = fs::remove_file(&partial);
    }
    saved
}

pub(super) fn parent(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Verifies the backup on its way, so it needs no disk.
fn save_to_stdout(nodes: &Nodes) -> Result<Verified, Failure> {
    let failed = failed_at(Path::new("standard output"));
    let (copy_out, mut copy_in) = io::pipe().map_err(failed)?;
    thread::scope(|scope| {
        let verifier = scope.spawn(|| verify(Path::new("the backup"), copy_out));
        let downloaded = block_on(nodes.download(async move |piece| {
            // If the verifier has stopped reading, it reports why.
            let _ = copy_in.write_all(piece);
            io::stdout().write_all(piece).map_err(failed)
        }));
        let verified = verifier.join().expect("verifying does not panic");
        downloaded.and(io::stdout().flush().map_err(failed)).and(verified)
    })
}

/// Lines of `name: value`.
pub fn describe(header: &BackupHeader, summary: &BackupSummary) -> Vec<String> {
    let BackupHeader { cluster_id, node, version, revision, created_ms, omitted, .. } = header;
    let BackupSummary { keys, bytes, sha256, credentials } = summary;
    let mut lines = vec![
        format!("revision: {revision}"),
        format!("keys: {keys}"),
        format!("bytes: {bytes}"),
        format!("sha256: {sha256}"),
        format!("cluster_id: {cluster_id}"),
        format!("node: {node}"),
        format!("version: {version}"),
        format!("created_ms: {created_ms}"),
    ];
    lines.extend(credentials.iter().map(|credentials| format!("credentials: {credentials}")));
    lines.extend(omitted.iter().map(|omitted| format!("omitted: {omitted}")));
    lines
}
