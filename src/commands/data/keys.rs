//! `vaultdb get`, `put`, `incr` and `del`. Keys and values keep every byte, except on their way to a terminal.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgGroup, Args};
use serde_json::json;
use vaultdb_client::{Cluster, Condition, Expiry, Item, Versioned, WriteError};
use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{Key, KeyBounds, LeaseId, Revision};

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::batched_delete::{delete_in_batches, lacks_space};
use crate::commands::data::listing::print_listing;
use crate::commands::note::NoteArgs;
use crate::commands::output::{
    count_keys, for_stdout, is_terminal, print, remark, shell_word, show_key, to_json, Output,
};
use crate::commands::pages::Paged;
use crate::commands::prefix::{
    doubt_changed_prefix, empty_prefix, has_keys, meant_prefix, prefix_hint, unless_refused, warn_and_ask,
};
use crate::commands::saved::FromArgs;
use crate::failure::Failure;
use crate::input_file::take_stdin;

#[derive(Debug, Args)]
pub struct GetArgs {
    /// The key to read
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    /// Read all keys that begin with KEY, and print each as KEY = VALUE
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    pub from: FromArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Args)]
#[command(
    override_usage = "vaultdb put [OPTIONS] <KEY> <VALUE>",
    after_help = "Write -- before a key or value that begins with a dash.\n\nExample:\n  vaultdb put -- flags -v"
)]
pub struct PutArgs {
    /// The key to write
    #[arg(value_parser = key_parser(), allow_negative_numbers = true)]
    key: Key,
    /// The value; - reads it from standard input
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Write only if the key is at this revision
    #[arg(long, value_name = "N")]
    if_revision: Option<Revision>,
    /// Write only if the key does not exist
    #[arg(long, conflicts_with = "if_revision")]
    if_absent: bool,
    /// Delete the key after this time, unless its lease is renewed
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "ID", conflicts_with = "ttl")]
    lease: Option<LeaseId>,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("many").conflicts_with("if_revision"))]
pub struct DelArgs {
    /// The key to delete
    #[arg(required_unless_present = "all", allow_negative_numbers = true)]
    key: Option<OsString>,
    /// Delete all keys that begin with KEY, in one atomic write
    #[arg(long, group = "many")]
    prefix: bool,
    /// Delete all keys of the cluster, in one atomic write
    #[arg(long, group = "many", conflicts_with = "key")]
    all: bool,
    /// With --prefix or --all: delete in several writes, and wait for space between them. It is not atomic, but works on a full disk
    #[arg(long, requires = "many", conflicts_with = "if_revision")]
    pub in_batches: bool,
    /// Go on although KEY looks like a mistake
    #[arg(long)]
    yes: bool,
    /// Delete only if the key is at this revision
    #[arg(long, value_name = "N")]
    if_revision: Option<Revision>,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub struct IncrArgs {
    /// The counter; a missing key counts as 0
    #[arg(value_parser = key_parser(), allow_negative_numbers = true)]
    key: Key,
    /// What to add; it may be negative
    #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
    /// If the counter is new, delete it after this time
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

pub fn key_parser() -> impl TypedValueParser<Value = Key> {
    OsStringValueParser::new().try_map(|key| Key::new(key.into_vec()))
}

fn parse_key(key: Vec<u8>) -> Result<Key, Failure> {
    Key::new(key).map_err(|error| Failure::usage(format!("invalid <KEY>: {error}")))
}

impl GetArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let cluster = cluster.at(self.from.revision);
        let key = self.key.into_vec();
        let output = self.cluster.output;
        if self.prefix {
            if let Some(saved) = self.from.read(&KeyBounds::prefix(&key)).await? {
                return print_listing(&key, saved.revision, Paged(saved.items()?), output).await;
            }
            let listing = cluster.list(&key).await?;
            return print_listing(&key, listing.revision(), listing, output).await;
        }
        let key = parse_key(key)?;
        let key = key.as_bytes();
        let found = match self.from.read(&KeyBounds::only(key)).await? {
            Some(saved) => saved.entries()?.next().transpose()?.map(|(_, state)| state),
            None => cluster.get(key).await?,
        };
        let Some(Versioned { value, revision, lease, .. }) = found else {
            meant_prefix(key).inspect(|prefix| remark(&prefix_hint(prefix)));
            return Err(Failure::KeyNotFound(show_key(key)));
        };
        match output {
            Output::Json => {
                print(to_json(&Item { key: key.to_vec().into(), value: Some(value), revision, lease }) + "\n")
            }
            Output::Text if is_terminal() => {
                // The prompt gets a line of its own.
                print([&value[..], if value.ends_with(b"\n") { b"" } else { b"\n" }].concat())?;
                if *for_stdout(&value) != value {
                    remark("some characters are shown as escapes; a pipe or a file gets the exact bytes");
                }
                Ok(())
            }
            Output::Text => print(value),
        }
    }
}

impl PutArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        // The shell drops the argument if it is an unset variable.
        let missing =
            || Failure::usage("the value is missing: give one, or - to read it from standard input");
        let given = self.value.ok_or_else(missing)?;
        refuse_file_name(&given)?;
        let is_piped = given == "-";
        let value = if is_piped { read_value()? } else { given.into_vec() };
        if is_piped && value.is_empty() && !self.if_absent {
            refuse_emptying(cluster, &self.key).await?;
        }
        let condition = match self.if_revision {
            Some(revision) => Condition::Revision(revision),
            None if self.if_absent => Condition::Absent,
            None => Condition::Always,
        };
        if let Some(expiry) = self.ttl.map(Expiry::Ttl).or(self.lease.map(Expiry::Lease)) {
            let response = cluster.put_leased(self.key.as_bytes(), value, expiry, condition).await?;
            let text = format!("stored at revision {} with lease {}", response.revision, response.lease);
            return self.cluster.output.print(&text, &response);
        }
        let revision = cluster.put_if(self.key.as_bytes(), value, condition).await?;
        self.cluster.output.print(&format!("stored at revision {revision}"), &json!({ "revision": revision }))
    }
}

/// An empty input is what a program leaves that has failed, so it does not replace a value.
async fn refuse_emptying(cluster: &Cluster, key: &Key) -> Result<(), Failure> {
    let found = unless_refused(cluster.get(key.as_bytes()).await).map_err(WriteError::NotApplied)?;
    if found.flatten().is_none_or(|found| found.value.is_empty()) {
        return Ok(());
    }
    Err(Failure::other("not applied: standard input is empty; to empty the value, write '' in place of -"))
}

/// curl and Consul read the value `@NAME` from a file. So it is ambiguous if that file exists.
fn refuse_file_name(value: &OsStr) -> Result<(), Failure> {
    let is_file = |name: &&[u8]| Path::new(OsStr::from_bytes(name)).is_file();
    let Some(name) = value.as_bytes().strip_prefix(b"@").filter(is_file) else { return Ok(()) };
    let name = shell_word(name);
    Err(Failure::usage(format!(
        "@{name} could be a file or a text: for the file, write `- < {name}` in its place; for the text, write `-` and pipe `printf %s @{name}` into the command"
    )))
}

fn read_value() -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        remark("type the value, then press Ctrl-D");
    }
    let mut value = Vec::new();
    // One byte beyond the limit shows that the value is too large.
    let read =
        take_stdin().and_then(|input| input.take(VALUE_BYTES_MAX_MAX as u64 + 1).read_to_end(&mut value));
    match read {
        Ok(..=VALUE_BYTES_MAX_MAX) => Ok(value),
        Ok(_) => Err(Failure::Other(format!(
            "the value is too large: no node accepts over {VALUE_BYTES_MAX_MAX} bytes"
        ))),
        Err(error) => Err(Failure::Other(format!("cannot read standard input: {error}"))),
    }
}

impl IncrArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let counted = match self.ttl {
            Some(ttl) => cluster.incr_expiring(self.key.as_bytes(), self.by, ttl).await?,
            None => cluster.incr(self.key.as_bytes(), self.by).await?,
        };
        self.cluster.output.print(&counted.value.to_string(), &counted)
    }
}

impl DelArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        match self.key.clone().map(OsString::into_vec) {
            // Only --all lets the key be left out.
            None => self.delete_many(cluster, &[]).await,
            Some(key) if !self.prefix => self.delete_one(cluster, parse_key(key)?.as_bytes()).await,
            Some(prefix) if prefix.is_empty() => Err(empty_prefix()),
            Some(prefix) => self.delete_many(cluster, parse_key(prefix)?.as_bytes()).await,
        }
    }

    async fn delete_many(&self, cluster: &Cluster, prefix: &[u8]) -> Result<(), Failure> {
        warn_and_ask(
            doubt_changed_prefix(&[cluster], prefix).await.map_err(WriteError::NotApplied)?,
            self.yes,
        )?;
        if self.in_batches {
            return delete_in_batches(cluster, prefix, self.cluster.output).await;
        }
        let deleted = if self.all { cluster.delete_all().await } else { cluster.delete_prefix(prefix).await };
        let response = deleted.map_err(suggest_batches)?;
        let text = format!("deleted {} at revision {}", count_keys(response.deleted), response.revision);
        self.cluster.output.print(&text, &response)
    }

    async fn delete_one(&self, cluster: &Cluster, key: &[u8]) -> Result<(), Failure> {
        let condition = self.if_revision.map_or(Condition::Always, Condition::Revision);
        let response = cluster.delete_if(key, condition).await?;
        if let Some(prefix) = meant_prefix(key).filter(|_| !response.deleted && !self.yes)
            && has_keys(cluster, prefix).await?
        {
            return Err(Failure::Other(format!(
                "nothing was deleted, because no key is named {}; if you meant only that key, add --yes\n{}",
                show_key(key),
                prefix_hint(prefix)
            )));
        }
        let text = match response.deleted {
            true => format!("deleted at revision {}", response.revision),
            false => "the key did not exist".to_owned(),
        };
        self.cluster.output.print(&text, &response)
    }
}

fn suggest_batches(error: WriteError) -> Failure {
    match lacks_space(&error) {
        true => Failure::Other(format!(
            "{error}. To delete the keys in several writes that fit, which is not atomic, add --in-batches"
        )),
        false => error.into(),
    }
}
