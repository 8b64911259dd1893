//! `vaultdb backup save` and `vaultdb backup verify`.
//!
//! Invariant: a file with the name that was given is a complete backup.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, Subcommand};
use vaultdb_client::{Client, Credentials, Download, Limits, RequestError};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{BackupHeader, BackupSummary, Consistency};
use vaultdb_storage::verify_backup;

use crate::commands::block_on::block_on;
use crate::commands::client_args::{endpoints, ClientArgs};
use crate::commands::output::print;
use crate::commands::progress;
use crate::commands::target::Target;
use crate::failure::Failure;

/// How much longer than the node itself the client waits for a piece.
const IDLE_GRACE: Duration = Duration::from_secs(5);
/// The longest that a node accepts.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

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
        match self.what {
            What::Verify { file } => Ok(Backup::Verify { file }),
            What::Save { file, from, consistency, timeout, client } => {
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
        let (file, done, (header, summary)) = match self {
            Backup::Verify { file } => {
                let verified = verify(&file)?;
                (file, "intact", verified)
            }
            Backup::Save { file, from, credentials, idle_timeout } => {
                let client = Client::new(Limits { idle_timeout, ..Limits::default() }, credentials);
                let saved = save(&file, &from, &client)?;
                (file, "saved", saved)
            }
        };
        print(format!("{} is {done}\n{}", file.display(), describe(&header, &summary)))
    }
}

fn verify(file: &Path) -> Result<(BackupHeader, BackupSummary), Failure> {
    let _progress = progress::of_time("verifying");
    verify_backup(file).map_err(|error| Failure::Other(error.to_string()))
}

fn save(file: &Path, from: &[Target], client: &Client) -> Result<(BackupHeader, BackupSummary), Failure> {
    let mut partial = file.as_os_str().to_owned();
    partial.push(format!(".partial-{}", std::process::id()));
    let partial = PathBuf::from(partial);
    let saved = block_on(download(&partial, from, client)).and_then(|()| {
        let verified = verify(&partial)?;
        put_in_place(&partial, file)
            .map_err(|error| Failure::Other(format!("{}: {error}", file.display())))?;
        Ok(verified)
    });
    if saved.is_err() {
        // It may not exist.
        let _ = fs::remove_file(&partial);
    }
    saved
}

/// Returns once the file is durable.
async fn download(partial: &Path, from: &[Target], client: &Client) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::Other(format!("{}: {error}", partial.display()));
    let file = OpenOptions::new().write(true).create_new(true).open(partial).map_err(failed)?;
    let mut out = BufWriter::new(file);
    let progress = progress::of_bytes("saving");
    let mut backup = begin_download(from, client).await?;
    while let Some(piece) = backup.next_piece().await.map_err(|error| Failure::Other(error.to_string()))? {
        out.write_all(&piece).map_err(failed)?;
        progress.inc(piece.len() as u64);
    }
    out.flush().map_err(failed)?;
    out.get_ref().sync_all().map_err(failed)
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
