//! The arguments of `vaultdb backup`.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use vaultdb_archive::{Access, Identities, Location, Recipients};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{BackupFormat, Consistency};

use super::archive::{self, Selection};
use super::download::Nodes;
use super::place::{archive_access, read_identities, Place};
use super::{etcd_file, file};
use crate::commands::block_on::block_on;
use crate::commands::client_args::{endpoints, ClientArgs};
use crate::commands::output::Output;
use crate::commands::target::Target;
use crate::failure::Failure;
use crate::input_file::is_standard_stream;

/// The node gives up this much earlier than the command, so that its own error arrives in time and names the cause.
const RESPONSE_MARGIN_MAX: Duration = Duration::from_secs(1);
/// The longest that a node accepts.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Takes, verifies and lists backups.
#[derive(Debug, Parser)]
#[command(arg_required_else_help = false)]
pub struct BackupArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Back up a running cluster to a file or an archive; an existing file is replaced only after verification
    Save(Box<SaveArgs>),
    /// Check that a file, or everything in an archive, is complete and intact; needs no running node
    Verify {
        /// A backup file, a snapshot or data directory of etcd, - for standard input, or an archive: s3://BUCKET/PREFIX or a directory
        #[arg(value_name = "FILE|URL")]
        place: PathBuf,
        /// The private key of an encrypted archive, as age-keygen writes it; - is standard input
        #[arg(long, value_name = "FILE")]
        identity: Option<PathBuf>,
        #[command(flatten)]
        archive: ArchiveArgs,
    },
    /// Show the times and revisions that can be restored from an archive; needs no private key
    List {
        /// s3://BUCKET/PREFIX or a directory
        #[arg(value_name = "URL")]
        place: PathBuf,
        /// Format of the result
        #[arg(long, value_name = "FORMAT", default_value = "text")]
        output: Output,
        #[command(flatten)]
        archive: ArchiveArgs,
    },
}

#[derive(Debug, Args)]
struct SaveArgs {
    /// A file, - for standard output, or an archive: s3://BUCKET/PREFIX or a directory
    #[arg(value_name = "FILE|URL")]
    place: PathBuf,
    /// HTTP addresses of nodes; the first that responds is used [default: VAULTDB_ENDPOINTS, or localhost:11000]
    #[arg(long, visible_alias = "endpoints", value_name = "HOST:PORT,...")]
    from: Option<String>,
    /// Consistency level [default: the node's]
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Consistency>,
    /// Maximum wait for the next data from the node; at most 60s
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
    /// In an archive, encrypt the backup for this public key of age
    #[arg(long, visible_alias = "recipient", value_name = "KEY[,KEY...]")]
    backup_recipient: Vec<String>,
    /// In a file, leave out all tokens, users and roles
    #[arg(long)]
    without_credentials: bool,
    /// Format of the file
    #[arg(long, value_name = "FORMAT", default_value = "vaultdb")]
    format: FileFormat,
    /// With --format etcd, allow a snapshot of a secure cluster that lets anyone in
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FileFormat {
    /// A backup
    Vaultdb,
    /// A snapshot that etcdutl restores
    Etcd,
}

#[derive(Debug, Args)]
struct ArchiveArgs {
    /// Only this cluster of the archive [default: all]
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
struct KeyArgs {
    /// Without AWS_* credentials, ask the cloud's metadata address for those of this machine's role
    #[arg(long)]
    backup_machine_credentials: bool,
}

#[derive(Debug)]
pub enum Backup {
    SaveFile { file: PathBuf, nodes: Nodes },
    SaveEtcdFile { file: PathBuf, nodes: Nodes, insecure: bool },
    SaveToArchive { location: Location, access: Access, recipients: Recipients, nodes: Nodes },
    VerifyFile(PathBuf),
    VerifyArchive(Selection, Identities),
    List(Selection, Output),
}

impl BackupArgs {
    /// # Errors
    /// One sentence that names the flag.
    pub fn check(self, env: &[(OsString, OsString)]) -> Result<Backup, String> {
        match self.what {
            What::Save(args) => args.check(env),
            What::Verify { place, identity, archive } => {
                let flags = [("--identity", identity.is_some()), ("--cluster", archive.cluster.is_some())];
                match Place::parse_source(&place, &flags)? {
                    Place::File(file) => Ok(Backup::VerifyFile(file)),
                    Place::Archive(location) => {
                        Ok(Backup::VerifyArchive(archive.at(location), read_identities(identity.as_deref())?))
                    }
                }
            }
            What::List { place, output, archive } => match Place::parse(&place, &[])? {
                Place::File(file) => Err(Place::no_archive("backup list", &file)),
                Place::Archive(location) => Ok(Backup::List(archive.at(location), output)),
            },
        }
    }
}

impl ArchiveArgs {
    fn at(self, location: Location) -> Selection {
        let access = archive_access(false, self.keys.backup_machine_credentials);
        Selection { location, access, cluster_id: self.cluster }
    }
}

impl SaveArgs {
    fn check(self, env: &[(OsString, OsString)]) -> Result<Backup, String> {
        let Self { place, from, consistency, timeout, backup_recipient, keys, client, .. } = self;
        if is_standard_stream(&place) && io::stdout().is_terminal() {
            return Err("argument <FILE>: a backup is not text: redirect standard output".into());
        }
        let place = Place::parse(&place, &[("--backup-recipient", !backup_recipient.is_empty())])?;
        let credentials = client.credentials(env)?;
        let is_tls = credentials.tls.is_some();
        if timeout.is_zero() || timeout > TIMEOUT_MAX {
            return Err("flag --timeout: it must be more than 0 and at most 60s".into());
        }
        let level = consistency.map_or(String::new(), |level| format!("&consistency={level}"));
        let node_timeout = timeout - RESPONSE_MARGIN_MAX.min(timeout / 4);
        // The request names format 2 for a backup without credentials, and that format alone would also lack the authors.
        let authors = if self.without_credentials { "&authors=true" } else { "" };
        let path = format!("/v1/snapshot?timeout={}ms{level}{authors}", node_timeout.as_millis().max(1));
        let from = endpoints("flag --from", from.as_deref(), env, &credentials)?;
        let targets =
            from.into_iter().map(|address| Target { is_tls, address, path: path.clone() }).collect();
        let format = if self.without_credentials { BackupFormat::V2 } else { BackupFormat::NEWEST };
        let nodes = Nodes { targets, credentials, idle_timeout: timeout, format };
        let location = match (place, self.format) {
            (Place::File(file), FileFormat::Vaultdb) => return Ok(Backup::SaveFile { file, nodes }),
            (Place::File(file), FileFormat::Etcd) => {
                return Ok(Backup::SaveEtcdFile { file, nodes, insecure: self.insecure })
            }
            // A restore would take the older credentials in the archive for the newest.
            (Place::Archive(_), _) if self.without_credentials => {
                return Err(
                    "flag --without-credentials: it needs a file, not an archive or a directory".into()
                )
            }
            (Place::Archive(location), FileFormat::Vaultdb) => location,
            (Place::Archive(_), FileFormat::Etcd) => {
                return Err("flag --format: etcd's format needs a file, not an archive or a directory".into())
            }
        };
        if location.creation_notice().is_some() {
            return Err(format!("there is no folder \"{location}\" here: for a bucket write s3://{location}, for a new local archive ./{location}"));
        }
        let recipients = match backup_recipient.is_empty() {
            true => Recipients::default(),
            false => Recipients::parse(&backup_recipient.join(",")).map_err(|error| error.to_string())?,
        };
        let access = archive_access(true, keys.backup_machine_credentials);
        Ok(Backup::SaveToArchive { location, access, recipients, nodes })
    }
}

impl Backup {
    /// Prints what the backup or the archive contains.
    ///
    /// # Errors
    /// One line, which names the damage if there is any.
    pub fn run(self) -> Result<(), Failure> {
        match self {
            Backup::SaveFile { file, nodes } => file::save(&file, &nodes),
            Backup::SaveEtcdFile { file, nodes, insecure } => etcd_file::save(&file, &nodes, insecure),
            Backup::SaveToArchive { location, access, recipients, nodes } => {
                block_on(archive::save(location, access, recipients, &nodes))
            }
            Backup::VerifyFile(file) => file::check(&file),
            Backup::VerifyArchive(selection, identities) => block_on(archive::check(&selection, &identities)),
            Backup::List(selection, output) => block_on(archive::list(&selection, output)),
        }
    }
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
            let Ok(Backup::SaveFile { nodes: Nodes { targets, idle_timeout, .. }, .. }) =
                checked(&["save", "f", "--from", from, "--timeout", "2s", "--consistency", "stale"])
            else {
                panic!("{from} is refused")
            };
            let expected = format!("{url}/v1/snapshot?timeout=1500ms&consistency=stale");
            assert_eq!((targets[0].to_string(), idle_timeout.as_secs()), (expected, 2));
        }
        assert!(matches!(checked(&["verify", "f"]), Ok(Backup::VerifyFile(_))));
        for (args, named) in [
            (&["save", "f", "--from", "https://h:1"][..], "--from"),
            (&["save", "f", "--from", "h:x"], "--from"),
            (&["save", "f", "--timeout", "61s"], "--timeout"),
            (&["save", "f", "--consistency", "x"], "--consistency"),
            (&["save"], "FILE"),
            (&["save", "s3://b/p", "--format", "etcd"], "needs a file"),
            (&["save", "s3://b/p", "--without-credentials"], "needs a file"),
            (&["save", "f", "--backup-recipient", "age1"], "is a file"),
            (&["save", "s3://b/p", "--backup-recipient", "age1"], "age-keygen"),
            (&["save", "my-bucket/x/"], "s3://my-bucket/x"),
            (&["save", "my-bucket/"], "./my-bucket/"),
            (&["list", "my-bucket/x"], "s3://my-bucket/x"),
            (&["save", "https://b/p"], "AWS_ENDPOINT_URL"),
            (&["verify", "f", "--cluster", "c"], "--cluster needs an archive"),
            (&["list", "f"], "needs an archive"),
            (&["erase", "f"], "erase"),
        ] {
            let refused = checked(args).expect_err("must be refused");
            assert!(refused.contains(named), "{refused}");
        }
    }
}
