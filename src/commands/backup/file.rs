//! Saves and verifies backup files.
//!
//! Invariant: a file with the name that was given is a complete backup.

use std::io::{self, Read, Write};
use std::path::Path;

use vaultdb_archive::Decompressed;
use vaultdb_etcd_data::{Database, EtcdDataError};
use vaultdb_kv::backup::Piece;
use vaultdb_kv::text::hex;
use vaultdb_kv::{BackupHeader, BackupSummary, Sha256, SHA256_BYTES};
use vaultdb_storage::BackupFile;

use super::download::Nodes;
use super::durable_file::save_as;
use super::input::{failed_at, BackupInput, Input};
use crate::commands::output::{print, remark};
use crate::commands::progress;
use crate::failure::Failure;
use crate::input_file::is_standard_stream;

const HASHES: &str = "file_sha256 is what sha256sum prints; sha256 is the checksum inside the file";

pub fn save(file: &Path, nodes: &Nodes) -> Result<(), Failure> {
    if !is_standard_stream(file) {
        let verified = save_as(file, |_partial, out| copy_verified(nodes, file, out))?;
        return print(verified.report(file, "saved"));
    }
    let verified = copy_verified(nodes, Path::new("standard output"), io::stdout().lock())?;
    remark(verified.report(Path::new("the backup"), "saved").trim_end());
    Ok(())
}

/// Downloads a backup into `out`, and verifies it on its way.
fn copy_verified(nodes: &Nodes, out_name: &Path, mut out: impl Write) -> Result<Verified, Failure> {
    let failed = failed_at(out_name);
    let verified = nodes.download_and_read(
        |piece| out.write_all(piece).map_err(failed),
        |downloaded| verify(Path::new("the backup"), downloaded),
    )?;
    out.flush().map_err(failed)?;
    Ok(verified)
}

/// Verifies a file, and prints what it contains. The error names the place of the damage.
pub fn check(file: &Path) -> Result<(), Failure> {
    let scratch_dir = std::env::temp_dir();
    let report = match Input::open(file, &scratch_dir)? {
        (name, Input::Backup(input)) => {
            let packing = input.packing;
            verify_input(name, input)
                .map_err(|failure| packing.explain(name, failure))?
                .report(name, "intact")
        }
        (name, Input::Etcd(database)) => {
            let _progress = progress::of_time("verifying");
            verify_etcd(name, &database, &scratch_dir).map_err(failed_at(name))?
        }
    };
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
    file_hash: [u8; SHA256_BYTES],
}

impl Verified {
    fn report(self, file: &Path, done: &str) -> String {
        let content = describe(&self.header, &self.summary).join("\n");
        let file_hash = hex(&self.file_hash);
        format!("{} is {done}\n{content}\nfile_sha256: {file_hash}\nnote: {HASHES}\n", file.display())
    }
}

/// Hashes what is read through it.
struct HashingReader<'h, R> {
    source: R,
    hash: &'h mut Sha256,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.hash.update(&buffer[..count]);
        Ok(count)
    }
}

/// Verifies a backup that is not compressed.
fn verify(name: &Path, source: impl Read) -> Result<Verified, Failure> {
    let mut backup = BackupFile::new(name, source);
    let (header, summary) = backup.verify()?;
    Ok(Verified { header, summary, file_hash: backup.source_sha256() })
}

fn verify_input(name: &Path, input: BackupInput) -> Result<Verified, Failure> {
    let is_compressed = input.is_compressed;
    let stored = input.with_progress("verifying");
    if !is_compressed {
        return verify(name, stored);
    }
    // The hash of a compressed file is not that of its content.
    let mut file_hash = Sha256::default();
    let hashed = HashingReader { source: stored, hash: &mut file_hash };
    let content = verify(name, Decompressed::of_file(hashed))?;
    Ok(Verified { file_hash: file_hash.digest(), ..content })
}

/// Describes a backup in lines of `name: value`.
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
