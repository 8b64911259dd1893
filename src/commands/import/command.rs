//! The flags and the steps of an import.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tempfile::spooled_tempfile;
use vaultdb_client::Cluster;

use super::deploy::{DeployArgs, ReadAs};
use super::directory;
use super::flags::{prefix_parser, Format, FormatArgs};
use super::from_etcd::EtcdArgs;
use super::origins::Origins;
use super::record::{BadLine, Record};
use super::records::Records;
use super::spool::{Spooling, IN_MEMORY_BYTES_MAX};
use super::upload::{stopped_after, upload, Counts, CHUNK_BYTES_MAX, CHUNK_RECORDS_MAX};
use super::wanted::Collector;
use crate::commands::client_args::ClusterArgs;
use crate::commands::note::NoteArgs;
use crate::commands::output::{count_keys, remark};
use crate::commands::progress;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate, take_stdin};

const AFTER_HELP: &str = "\
Existing keys are overwritten. If a key appears twice, the last value wins. An import is not atomic.
Keys with a lease are skipped.

In a directory, each file is one key. With --flatten, shop/db.yaml gives keys under shop/db/.

If the input is incomplete or a line is ambiguous, nothing is written, and the error names the flag
that resolves it. If an import is interrupted, run it again.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct ImportArgs {
    /// NDJSON, CSV, TSV, JSON, .env, .properties, a ConfigMap, or the JSON of Consul, etcd or Vault; a directory; or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Put this before every key, such as app/
    #[arg(long, value_name = "PREFIX", value_parser = prefix_parser())]
    add_prefix: Option<OsString>,
    #[command(flatten)]
    deploy: DeployArgs,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    etcd: EtcdArgs,
    #[command(flatten)]
    pub note: NoteArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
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
            metadata if metadata.is_file() && !self.deploy.is_wanted() => {
                self.import_file(cluster, file).await
            }
            metadata if metadata.is_dir() => self.deploy_directory(cluster).await,
            _ => self.read_once(cluster, file).await,
        }
    }

    async fn read_once(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        match self.deploy.is_wanted() {
            true => self.deploy_file(cluster, input).await,
            false => self.import_pipe(cluster, input).await,
        }
    }

    async fn deploy_file(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        let deploy = self.deploy.check(self.added_prefix(), &self.cluster)?;
        let mut collector = Collector::new(self.added_prefix());
        let mut records = self.records(input)?;
        for record in &mut records {
            collector.add(record.map_err(|error| self.refusal(error))?)?;
        }
        let wanted = collector.finish(Origins::default())?;
        remark_on(&records, wanted.leased);
        let read_as = ReadAs::File(records.format());
        drop(records);
        deploy.run(cluster, wanted, read_as).await
    }

    async fn deploy_directory(&self, cluster: &Cluster) -> Result<(), Failure> {
        let deploy = self.deploy.check(self.added_prefix(), &self.cluster)?;
        let mut collector = Collector::new(self.added_prefix());
        let origins = directory::read(&self.file, self.added_prefix(), &self.format, &mut collector)?;
        let files = origins.files().len() as u64;
        deploy.run(cluster, collector.finish(origins)?, ReadAs::Directory { files }).await
    }

    async fn import_pipe(&self, cluster: &Cluster, input: impl Read) -> Result<(), Failure> {
        // The file has no name, so it is gone however the process ends.
        let mut copy = spooled_tempfile(IN_MEMORY_BYTES_MAX);
        let total = self.check(Spooling::new(input, &mut copy))?;
        self.write(cluster, copy, total).await
    }

    async fn import_file(&self, cluster: &Cluster, file: File) -> Result<(), Failure> {
        let total = self.check(&file)?;
        self.write(cluster, file, total).await
    }

    /// Reads all records, and returns how many are to be written.
    fn check(&self, input: impl Read) -> Result<u64, Failure> {
        let progress = progress::of_keys("checking");
        let mut total = 0;
        for record in without_leased(self.records(input)?, &mut 0) {
            record.map_err(|error| self.refusal(error))?;
            total += 1;
            progress.inc(1);
        }
        Ok(total)
    }

    async fn write(
        &self,
        cluster: &Cluster,
        mut checked: impl Read + Seek,
        total: u64,
    ) -> Result<(), Failure> {
        checked.rewind().map_err(|error| self.failure(error))?;
        let mut records = self.records(checked)?;
        let progress = progress::of_keys("importing");
        progress::set_total(&progress, total);
        let mut counts = Counts::default();
        loop {
            let done = counts.imported;
            let chunk = read_chunk(without_leased(&mut records, &mut counts.skipped))
                .map_err(|error| self.failure(stopped_after(done, error)))?;
            if chunk.is_empty() {
                break;
            }
            upload(cluster, &chunk)
                .await
                .map_err(|error| self.failure(format!("{error}. {}", error.outlook(done))))?;
            counts.imported += chunk.len() as u64;
            progress.set_position(counts.imported);
        }
        progress.finish_and_clear();
        remark_on(&records, counts.skipped);
        self.report(counts, records.format())
    }

    fn records<'a>(&self, input: impl Read + 'a) -> Result<Records<'a>, Failure> {
        let records = Records::new(input, &self.file, &self.format).map_err(|error| self.refusal(error))?;
        Ok(records.with_prefix(self.added_prefix()))
    }

    fn added_prefix(&self) -> &[u8] {
        self.add_prefix.as_deref().unwrap_or_default().as_bytes()
    }

    fn report(&self, Counts { imported, skipped }: Counts, format: Format) -> Result<(), Failure> {
        let mut text = format!("imported {}", count_keys(imported));
        // Scripts may compare the whole line for the formats that release 0.3.0 reads.
        if io::stdout().is_terminal() || !matches!(format, Format::Ndjson | Format::Csv | Format::Tsv) {
            text += &format!(", read as {format}");
        }
        self.cluster
            .output
            .print(&text, &json!({ "imported": imported, "skipped": skipped, "format": format }))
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
