//! The flags and the steps of an import.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use vaultdb_client::{Cluster, Status};

use super::checkpoint::{Checkpoint, CheckpointFile};
use super::dry_run::DryRun;
use super::flags::{Format, FormatArgs};
use super::from_etcd::EtcdArgs;
use super::record::{BadLine, Record};
use super::records::Records;
use super::spool::Spooling;
use super::update::Update;
use super::upload::{stopped_after, upload, Counts, CHUNK_BYTES_MAX, CHUNK_RECORDS_MAX};
use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{count_keys, remark};
use crate::commands::progress;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate, take_stdin};

const AFTER_HELP: &str = "\
Existing keys are overwritten. If a key appears twice, the last value wins. An import is not atomic.
Keys with a lease are skipped.

The input is checked before anything is written. If the import of a file is interrupted, run the
same command again: it resumes from FILE.resume.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct ImportArgs {
    /// NDJSON, CSV, TSV, JSON, .env, .properties, a ConfigMap, or the JSON of Consul, etcd or Vault; - is standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Put this before every key, such as app/
    #[arg(long, value_name = "PREFIX")]
    add_prefix: Option<OsString>,
    /// Write only the keys whose values differ; up to 128 changes are one atomic write
    #[arg(long, conflicts_with = "from_etcd")]
    changed: bool,
    /// Like --changed, and delete the keys with this prefix that the input lacks [default: that of --add-prefix]
    #[arg(long, value_name = "PREFIX", require_equals = true, conflicts_with = "from_etcd")]
    prune: Option<Option<OsString>>,
    /// Show the format and mark each change with +, ~ or -; write nothing
    #[arg(long)]
    dry_run: bool,
    /// Start from the first key, even after an interrupted import
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    etcd: EtcdArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

struct Import<'a> {
    cluster: &'a Cluster,
    /// What the cluster has acknowledged.
    done: Checkpoint,
    /// `None` if the import cannot be resumed.
    checkpoints: Option<&'a CheckpointFile>,
    progress: ProgressBar,
}

impl ImportArgs {
    pub async fn run(mut self, cluster: &Cluster) -> Result<(), Failure> {
        if let Some(url) = &self.etcd.from_etcd {
            return self.etcd.import(url, self.added_prefix(), cluster, self.cluster.output).await;
        }
        if is_standard_stream(&self.file) {
            let stdin = take_stdin().map_err(Failure::usage)?;
            if stdin.is_terminal() {
                return Err(Failure::usage("give a file or a pipe to import (see vaultdb import --help)"));
            }
            return self.read_once(cluster, stdin).await;
        }
        self.file = locate(&self.file).map_err(|error| self.failure(error))?;
        let file = File::open(&self.file).map_err(|error| self.failure(error))?;
        match file.metadata().map_err(|error| self.failure(error))? {
            metadata if metadata.is_file() && !self.dry_run && !self.is_update() => {
                self.import_file(cluster, file).await
            }
            metadata if metadata.is_dir() => Err(self.failure("it is a directory: give one file")),
            _ => self.read_once(cluster, file).await,
        }
    }

    async fn read_once(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        if self.is_update() {
            self.update(cluster, input).await
        } else if self.dry_run {
            self.compare(cluster, input).await
        } else {
            self.import_pipe(cluster, input).await
        }
    }

    fn is_update(&self) -> bool {
        self.changed || self.prune.is_some()
    }

    async fn update(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        let pruned_prefix = self.pruned_prefix()?;
        let (mut records, mut leased) = (self.records(input)?, 0);
        let mut update =
            Update::read(without_leased(&mut records, &mut leased)).map_err(|error| self.refusal(error))?;
        remark_on(&records, leased);
        if let Some(prefix) = pruned_prefix {
            update.find_pruned(cluster, prefix).await?;
        }
        let (format, output) = (records.format(), self.cluster.output);
        if self.dry_run {
            return update.dry_run(cluster).await?.print(format, leased, output);
        }
        let equal = update.drop_equal(cluster).await?;
        update.write(cluster).await?;
        let (imported, deleted) = (update.records.len() as u64, update.pruned.len());
        output.print(&format!("imported {}, deleted {deleted}, left {equal} equal, read as {format}", count_keys(imported)),
  &json!({ "imported": imported, "deleted": deleted, "equal": equal, "skipped": leased, "format": format }))
    }

    /// It must end with a separator, because `app` would also prune `apple/`.
    fn pruned_prefix(&self) -> Result<Option<&[u8]>, Failure> {
        let Some(given) = &self.prune else { return Ok(None) };
        let prefix = given.as_ref().map_or(self.added_prefix(), |prefix| prefix.as_bytes());
        if !prefix.last().is_some_and(u8::is_ascii_punctuation) {
            return Err(Failure::usage(
                "--prune needs a prefix that ends with a separator: give --add-prefix app/ or --prune=app/",
            ));
        }
        Ok(Some(prefix))
    }

    async fn compare(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        let mut records = self.records(input)?;
        let (progress, mut dry_run, mut leased) = (progress::of_keys("comparing"), DryRun::default(), 0);
        loop {
            let chunk =
                read_chunk(without_leased(&mut records, &mut leased)).map_err(|error| self.refusal(error))?;
            if chunk.is_empty() {
                break;
            }
            dry_run.compare(cluster, &chunk).await?;
            progress.inc(chunk.len() as u64);
        }
        drop(progress);
        remark_on(&records, leased);
        dry_run.print(records.format(), leased, self.cluster.output)
    }

    async fn import_pipe(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        // The file has no name, so it is gone however the process ends.
        let (records, total) = match tempfile::tempfile() {
            Ok(mut copy) => {
                let checked = check(self.records(Spooling::new(input, &copy))?, Checkpoint::default(), None);
                let (total, _) = checked.map_err(|error| self.refusal(error))?;
                copy.rewind().map_err(|error| self.failure(error))?;
                (self.records(copy)?, Some(total))
            }
            // As in a container whose file system is read-only.
            Err(error) => {
                remark(&format!(
                    "the input is not checked first, for lack of a temporary file (see TMPDIR): {error}"
                ));
                (self.records(input)?, None)
            }
        };
        let progress = progress::of_keys("importing");
        if let Some(total) = total {
            progress::set_total(&progress, total);
        }
        let import = Import { cluster, done: Checkpoint::default(), checkpoints: None, progress };
        let (counts, format) = import.run(records).await.map_err(|error| self.failure(error))?;
        self.report(counts, format, 0)
    }

    async fn import_file(&self, cluster: &Cluster, mut file: File) -> Result<(), Failure> {
        let start = Checkpoint::start(cluster.status::<Status>().await?.cluster.id);
        let checkpoints = CheckpointFile::beside(&self.file);
        let saved = checkpoints.load().filter(|_| !self.restart);
        let checked = check(self.records(&file)?, start, saved.as_ref());
        let (total, done) = checked.map_err(|error| self.refusal(error))?;
        let skipped = done.records;
        if skipped > 0 {
            remark(&format!("resuming after {skipped} of {total} keys (--restart starts from the first)"));
        } else if saved.is_some() {
            remark(
                "the file or the cluster differs from the interrupted import: starting from the first key",
            );
        }
        // An outdated checkpoint would make a later import skip keys.
        let forget = || {
            checkpoints
                .remove()
                .map_err(|e| Failure::Other(format!("cannot remove {}: {e}", checkpoints.path.display())))
        };
        if skipped == 0 {
            forget()?;
        }
        file.rewind().map_err(|error| self.failure(error))?;
        let progress = progress::of_keys("importing").with_position(skipped);
        progress::set_total(&progress, total);
        let import = Import { cluster, done, checkpoints: Some(&checkpoints), progress };
        let (counts, format) = import.run(self.records(file)?).await.map_err(|error| self.failure(error))?;
        forget()?;
        self.report(counts, format, skipped)
    }

    fn records<'a>(&self, input: impl Read + 'a) -> Result<Records<'a>, Failure> {
        let records = Records::new(input, &self.file, &self.format).map_err(|error| self.refusal(error))?;
        Ok(records.with_prefix(self.added_prefix()))
    }

    fn added_prefix(&self) -> &[u8] {
        self.add_prefix.as_deref().unwrap_or_default().as_bytes()
    }

    fn report(
        &self,
        Counts { imported, skipped }: Counts,
        format: Format,
        resumed_after: u64,
    ) -> Result<(), Failure> {
        let mut text = format!("imported {}", count_keys(imported));
        // Scripts may compare the whole line for the formats that release 0.3.0 reads.
        if io::stdout().is_terminal() || !matches!(format, Format::Ndjson | Format::Csv | Format::Tsv) {
            text += &format!(", read as {format}");
        }
        self.cluster.output.print(
            &text,
            &json!({ "imported": imported, "skipped": skipped, "resumed_after": resumed_after, "format": format }),
        )
    }

    fn refusal(&self, error: BadLine) -> Failure {
        self.failure(stopped_after(0, error))
    }

    fn failure(&self, error: impl Display) -> Failure {
        match is_standard_stream(&self.file) {
            true => Failure::Other(format!("standard input: {error}")),
            false => Failure::Other(format!("{}: {error}", self.file.display())),
        }
    }
}

/// Reads all records. Returns their number and where to begin: at `saved` if it fits, otherwise at `start`.
fn check(
    records: Records<'_>,
    start: Checkpoint,
    saved: Option<&Checkpoint>,
) -> Result<(u64, Checkpoint), BadLine> {
    let progress = progress::of_keys("checking");
    let (mut read, mut begin) = (start.clone(), start);
    for record in without_leased(records, &mut 0) {
        read.advance(&record?);
        progress.inc(1);
        if saved == Some(&read) {
            begin = read.clone();
        }
    }
    Ok((read.records, begin))
}

impl Import<'_> {
    /// The counts include the records that were done before.
    async fn run(mut self, mut input: Records<'_>) -> Result<(Counts, Format), String> {
        let mut leased = 0;
        let mut records = without_leased(&mut input, &mut leased).skip(self.done.records as usize);
        loop {
            let done = self.done.records;
            let chunk = read_chunk(&mut records).map_err(|error| stopped_after(done, error))?;
            if chunk.is_empty() {
                break;
            }
            upload(self.cluster, &chunk)
                .await
                .map_err(|error| format!("{error}. {}", error.outlook(done)))?;
            chunk.iter().for_each(|record| self.done.advance(record));
            self.progress.set_position(self.done.records);
            self.save_checkpoint();
        }
        drop(records);
        self.progress.finish_and_clear();
        remark_on(&input, leased);
        Ok((Counts { imported: self.done.records, skipped: leased }, input.format()))
    }

    fn save_checkpoint(&mut self) {
        let Some(file) = self.checkpoints else { return };
        if let Err(error) = file.save(&self.done) {
            let text = format!("this import cannot be resumed: {}: {error}", file.path.display());
            self.progress.suspend(|| remark(&text));
            self.checkpoints = None;
        }
    }
}

fn without_leased<'a>(
    records: impl Iterator<Item = Result<Record, BadLine>> + 'a,
    leased: &'a mut u64,
) -> impl Iterator<Item = Result<Record, BadLine>> + 'a {
    records.filter(move |record| {
        let is_leased = record.as_ref().is_ok_and(|record| record.is_leased);
        *leased += u64::from(is_leased);
        !is_leased
    })
}

fn remark_on(records: &Records<'_>, leased: u64) {
    records.notes.texts().for_each(remark);
    if leased > 0 {
        remark(&format!("keys with a lease were skipped: {leased}"));
    }
}

fn read_chunk(records: impl Iterator<Item = Result<Record, BadLine>>) -> Result<Vec<Record>, BadLine> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for record in records.take(CHUNK_RECORDS_MAX) {
        let record = record?;
        bytes += record.bytes();
        chunk.push(record);
        if bytes >= CHUNK_BYTES_MAX {
            break;
        }
    }
    Ok(chunk)
}
