//! The flags and the steps of an import.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use vaultdb_client::{Cluster, Status};

use super::checkpoint::{Checkpoint, CheckpointFile};
use super::from_etcd::EtcdArgs;
use super::record::{BadLine, Record};
use super::records::{self, FormatArgs};
use super::upload::{stopped_after, upload, Counts, CHUNK_BYTES_MAX, CHUNK_RECORDS_MAX};
use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{count_keys, remark};
use crate::commands::progress;
use crate::failure::Failure;

const STDIN: &str = "-";

const AFTER_HELP: &str = "\
Existing keys are overwritten. If a key appears twice, the last value wins. An import is not atomic.
Keys with a lease are skipped.

A file is checked before anything is written. If its import is interrupted, run the same command
again: it resumes from FILE.resume.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct ImportArgs {
    /// NDJSON, or CSV with two columns; - is standard input
    #[arg(default_value = STDIN)]
    file: PathBuf,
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
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        if let Some(url) = &self.etcd.from_etcd {
            return self.etcd.import(url, cluster, self.cluster.output).await;
        }
        if self.file == Path::new(STDIN) {
            if io::stdin().is_terminal() {
                return Err(Failure::usage("give a file or a pipe to import (see vaultdb import --help)"));
            }
            return self.import_pipe(cluster, io::stdin()).await;
        }
        let file = File::open(&self.file).map_err(|error| self.failure(error))?;
        match file.metadata().map_err(|error| self.failure(error))? {
            metadata if metadata.is_file() => self.import_file(cluster, file).await,
            metadata if metadata.is_dir() => Err(self.failure("it is a directory")),
            _ => self.import_pipe(cluster, file).await,
        }
    }

    async fn import_pipe(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        let progress = progress::of_keys("importing");
        let import = Import { cluster, done: Checkpoint::default(), checkpoints: None, progress };
        self.report(import.run(input, self.format).await.map_err(|error| self.failure(error))?, 0)
    }

    async fn import_file(&self, cluster: &Cluster, mut file: File) -> Result<(), Failure> {
        let start = Checkpoint::start(cluster.status::<Status>().await?.cluster.id);
        let checkpoints = CheckpointFile::beside(&self.file);
        let saved = checkpoints.load().filter(|_| !self.restart);
        let checked = check(&file, self.format, start, saved.as_ref());
        let (total, done) =
            checked.map_err(|error| self.failure(format!("{error}. Nothing was imported")))?;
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
        let counts = import.run(file, self.format).await.map_err(|error| self.failure(error))?;
        forget()?;
        self.report(counts, skipped)
    }

    fn report(&self, Counts { imported, skipped }: Counts, resumed_after: u64) -> Result<(), Failure> {
        if skipped > 0 {
            remark(&format!("keys with a lease were skipped: {skipped}"));
        }
        let text = format!("imported {}", count_keys(imported));
        self.cluster.output.print(
            &text,
            &json!({ "imported": imported, "skipped": skipped, "resumed_after": resumed_after }),
        )
    }

    fn failure(&self, error: impl Display) -> Failure {
        match self.file == Path::new(STDIN) {
            true => Failure::Other(format!("standard input: {error}")),
            false => Failure::Other(format!("{}: {error}", self.file.display())),
        }
    }
}

/// Reads all records. Returns their number and where to begin: at `saved` if it fits, otherwise at `start`.
fn check(
    file: &File,
    format: FormatArgs,
    start: Checkpoint,
    saved: Option<&Checkpoint>,
) -> Result<(u64, Checkpoint), BadLine> {
    let progress = progress::of_keys("checking");
    let (mut read, mut begin) = (start.clone(), start);
    for record in records::read(file, format)?.filter(|record| !is_leased(record)) {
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
    async fn run(mut self, input: impl Read, format: FormatArgs) -> Result<Counts, String> {
        let records = records::read(input, format).map_err(|error| error.to_string())?;
        let mut leased = 0;
        let records = records.inspect(|record| leased += u64::from(is_leased(record)));
        let mut records = records.filter(|record| !is_leased(record)).skip(self.done.records as usize);
        loop {
            let done = self.done.records;
            let chunk = read_chunk(&mut records).map_err(|error| stopped_after(done, error))?;
            if chunk.is_empty() {
                break;
            }
            upload(self.cluster, &chunk).await.map_err(|error| {
                format!(
                    "{error}. {done} keys were imported, and possibly more: run the command again to finish"
                )
            })?;
            chunk.iter().for_each(|record| self.done.advance(record));
            self.progress.set_position(self.done.records);
            self.save_checkpoint();
        }
        drop(records);
        Ok(Counts { imported: self.done.records, skipped: leased })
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

fn is_leased(record: &Result<Record, BadLine>) -> bool {
    record.as_ref().is_ok_and(|record| record.is_leased)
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
