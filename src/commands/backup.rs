//! `vaultdb backup save` and `vaultdb backup verify`.
//!
//! Invariant: a file with the name that was given is a complete backup.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::{Parser, Subcommand};
use sha2::{Digest, Sha256};
use vaultdb_client::{Client, Credentials, Download, Limits, RequestError};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{BackupHeader, BackupSummary, Consistency};
use vaultdb_storage::BackupFile;

use crate::commands::block_on::block_on;
use crate::commands::client_args::{endpoints, ClientArgs};
use crate::commands::output::{print, remark};
use crate::commands::progress;
use crate::commands::target::Target;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate, take_stdin};

/// How much longer than the node itself the client waits for a piece.
const IDLE_GRACE: Duration = Duration::from_secs(5);
/// The longest that a node accepts.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
const HASHES: &str = "file_sha256 is what sha256sum prints; sha256 is the checksum inside the file";

/// Takes and verifies backups.
#[derive(Debug, Parser)]
#[command(arg_required_else_help = false)]
pub struct BackupArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Back up a running cluster to FILE; an existing FILE is replaced only after verification
    Save {
        /// - is standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// HTTP addresses of nodes; the first that answers is used [default: VAULTDB_ENDPOINTS, or localhost:11000]
        #[arg(long, visible_alias = "endpoints", value_name = "HOST:PORT,...")]
        from: Option<String>,
        /// Consistency level [default: the node's]
        #[arg(long, value_name = "LEVEL")]
        consistency: Option<Consistency>,
        /// Maximum wait for the next data from the node; at most 60s
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
        timeout: Duration,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Check that FILE is complete and intact; needs no running node
    Verify {
        /// - is standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

#[derive(Debug)]
pub enum Backup {
    Save { file: PathBuf, from: Vec<Target>, credentials: Credentials, idle_timeout: Duration },
    Verify { file: PathBuf },
}

impl BackupArgs {
    /// # Errors
    /// One sentence that names the flag.
    pub fn check(self, env: &[(OsString, OsString)]) -> Result<Backup, String> {
        let locate = |file: &Path| locate(file).map_err(|error| format!("argument <FILE>: {error}"));
        match self.what {
            What::Verify { file } => Ok(Backup::Verify { file: locate(&file)? }),
            What::Save { file, from, consistency, timeout, client } => {
                if is_standard_stream(&file) && io::stdout().is_terminal() {
                    return Err("argument <FILE>: a backup is not text: redirect standard output".into());
                }
                let file = locate(&file)?;
                let credentials = client.credentials(env)?;
                let is_tls = credentials.tls.is_some();
                if timeout.is_zero() || timeout > TIMEOUT_MAX {
                    return Err("flag --timeout: it must be more than 0 and at most 60s".into());
                }
                let level = consistency.map_or(String::new(), |level| format!("&consistency={level}"));
                let path = format!("/v1/snapshot?timeout={}ms{level}", timeout.as_millis());
                let from = endpoints("flag --from", from.as_deref(), env, &credentials)?;
                let from =
                    from.into_iter().map(|address| Target { is_tls, address, path: path.clone() }).collect();
                Ok(Backup::Save { file, from, credentials, idle_timeout: timeout + IDLE_GRACE })
            }
        }
    }
}

impl Backup {
    /// Prints what the backup contains.
    ///
    /// # Errors
    /// One line, which names the place of the damage in a damaged file.
    pub fn run(self) -> Result<(), Failure> {
        match self {
            Backup::Verify { file } if is_standard_stream(&file) => {
                let (name, input) = (Path::new("standard input"), take_stdin().map_err(failed_at(&file))?);
                print(verify(name, input)?.report(name, "intact"))
            }
            Backup::Verify { file } => print(verify_file(&file)?.report(&file, "intact")),
            Backup::Save { file, from, credentials, idle_timeout } => {
                let client = Client::new(Limits { idle_timeout, ..Limits::default() }, credentials);
                if !is_standard_stream(&file) {
                    return print(save(&file, &from, &client)?.report(&file, "saved"));
                }
                remark(save_to_stdout(&from, &client)?.report(Path::new("the backup"), "saved").trim_end());
                Ok(())
            }
        }
    }
}

struct Verified {
    header: BackupHeader,
    summary: BackupSummary,
    file_hash: Sha256,
}

impl Verified {
    fn report(self, file: &Path, done: &str) -> String {
        let (content, file_hash) = (describe(&self.header, &self.summary), self.file_hash.finalize());
        format!("{} is {done}\n{content}file_sha256: {file_hash:x}\nnote: {HASHES}\n", file.display())
    }
}

/// Hashes what is read through it.
struct Hashing<'h, R>(R, &'h mut Sha256);

impl<R: Read> Read for Hashing<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.update(&buffer[..*count]))
    }
}

fn failed_at(path: &Path) -> impl Fn(io::Error) -> Failure + Copy + '_ {
    move |error| Failure::Other(format!("{}: {error}", path.display()))
}

fn verify(name: &Path, source: impl Read) -> Result<Verified, Failure> {
    let mut file_hash = Sha256::new();
    let verified = BackupFile::new(name, Hashing(source, &mut file_hash)).verify();
    let (header, summary) = verified.map_err(|error| Failure::Other(error.to_string()))?;
    Ok(Verified { header, summary, file_hash })
}

fn verify_file(file: &Path) -> Result<Verified, Failure> {
    let _progress = progress::of_time("verifying");
    verify(file, File::open(file).map_err(failed_at(file))?)
}

fn save(file: &Path, from: &[Target], client: &Client) -> Result<Verified, Failure> {
    let mut partial = file.as_os_str().to_owned();
    partial.push(format!(".partial-{}", std::process::id()));
    let partial = PathBuf::from(partial);
    let saved = download_to_file(&partial, from, client).and_then(|()| {
        let verified = verify_file(&partial)?;
        put_in_place(&partial, file).map_err(failed_at(file))?;
        Ok(verified)
    });
    if saved.is_err() {
        // It may not exist.
        let _ = fs::remove_file(&partial);
    }
    saved
}

/// Verifies the backup on its way, so it needs no disk.
fn save_to_stdout(from: &[Target], client: &Client) -> Result<Verified, Failure> {
    let failed = failed_at(Path::new("standard output"));
    let (copy_out, mut copy_in) = io::pipe().map_err(failed)?;
    thread::scope(|scope| {
        let verifier = scope.spawn(|| verify(Path::new("the backup"), copy_out));
        let downloaded = block_on(download(from, client, move |piece| {
            // If the verifier has stopped reading, it reports why.
            let _ = copy_in.write_all(piece);
            io::stdout().write_all(piece).map_err(failed)
        }));
        let verified = verifier.join().expect("verifying does not panic");
        downloaded.and(io::stdout().flush().map_err(failed)).and(verified)
    })
}

/// Returns once the file is durable.
fn download_to_file(partial: &Path, from: &[Target], client: &Client) -> Result<(), Failure> {
    let failed = failed_at(partial);
    let file = OpenOptions::new().write(true).create_new(true).open(partial).map_err(failed)?;
    let mut out = BufWriter::new(file);
    block_on(download(from, client, |piece| out.write_all(piece).map_err(failed)))?;
    out.flush().map_err(failed)?;
    out.get_ref().sync_all().map_err(failed)
}

async fn download(
    from: &[Target],
    client: &Client,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let progress = progress::of_bytes("saving");
    let mut backup = begin_download(from, client).await?;
    while let Some(piece) = backup.next_piece().await.map_err(|error| Failure::Other(error.to_string()))? {
        write(&piece)?;
        progress.inc(piece.len() as u64);
    }
    Ok(())
}

async fn begin_download(from: &[Target], client: &Client) -> Result<Download, RequestError> {
    let mut failures = Vec::new();
    for Target { address, path, .. } in from {
        match client.download_backup(address, path, from.len() > 1).await {
            Ok(download) => return Ok(download),
            Err(failure) => failures.push(failure),
        }
    }
    Err(RequestError { failures })
}

fn put_in_place(partial: &Path, file: &Path) -> io::Result<()> {
    fs::rename(partial, file)?;
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Lines of `name: value`.
pub fn describe(header: &BackupHeader, summary: &BackupSummary) -> String {
    let BackupHeader { cluster_id, node, version, revision, created_ms, omitted, .. } = header;
    let BackupSummary { keys, bytes, sha256 } = summary;
    let mut lines = String::new();
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "{name}: {value}");
    };
    line("revision", revision);
    line("keys", keys);
    line("bytes", bytes);
    line("sha256", sha256);
    line("cluster_id", cluster_id);
    line("node", node);
    line("version", version);
    line("created_ms", created_ms);
    if let Some(omitted) = omitted {
        line("omitted", omitted);
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(args: &[&str]) -> Result<Backup, String> {
        let args = ["backup"].iter().chain(args);
        BackupArgs::try_parse_from(args).map_err(|error| error.to_string())?.check(&[])
    }

    #[test]
    fn where_a_backup_comes_from() {
        for (from, url) in [
            (":11001", "http://localhost:11001"),
            ("h:1", "http://h:1"),
            ("http://h:1/", "http://h:1"),
            ("http://[::1]:1", "http://[::1]:1"),
        ] {
            let Ok(Backup::Save { from: targets, idle_timeout, .. }) =
                checked(&["save", "f", "--from", from, "--timeout", "2s", "--consistency", "stale"])
            else {
                panic!("{from} is refused")
            };
            let expected = format!("{url}/v1/snapshot?timeout=2000ms&consistency=stale");
            assert_eq!((targets[0].to_string(), idle_timeout.as_secs()), (expected, 7));
        }
        assert!(matches!(checked(&["verify", "f"]), Ok(Backup::Verify { .. })));
        for (args, named) in [
            (&["save", "f", "--from", "https://h:1"][..], "--from"),
            (&["save", "f", "--from", "h:x"], "--from"),
            (&["save", "f", "--timeout", "61s"], "--timeout"),
            (&["save", "f", "--consistency", "x"], "--consistency"),
            (&["save"], "FILE"),
            (&["erase", "f"], "erase"),
        ] {
            let refused = checked(args).expect_err("must be refused");
            assert!(refused.contains(named), "{refused}");
        }
    }
}
