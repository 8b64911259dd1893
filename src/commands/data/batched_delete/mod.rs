//! `vaultdb del --prefix --in-batches`: deletes a prefix in key order, as fast as the free space of the cluster allows.
//!
//! The command lists no keys. It counts them, which a node does from summaries, and `plan.rs` splits each prefix that has too many.

mod plan;

use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use serde::Serialize;
use tokio::time::sleep;
use vaultdb_client::{Cluster, ErrorKind, OpResult, Operation, RequestError, Revision, Txn, WriteError};
use vaultdb_kv::failpoint;
use vaultdb_kv::limits::TXN_LIST_MAX;

use self::plan::{split, Batch, Piece, Plan, Step, BATCH_KEYS_MAX};
use crate::commands::output::{count_keys, remark, show_duration, Output};
use crate::commands::programs::outage::is_outage;
use crate::commands::progress;
use crate::failure::Failure;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The command gives up after this long without a successful batch. A node frees the space of deleted keys much sooner.
const STALL_MS_MAX: u64 = 300_000;
/// Another client may add keys ahead of the batches for ever. So they end at this multiple of the first count, plus one batch.
const GROWTH_MAX: u64 = 2;

#[derive(Serialize)]
struct Report {
    deleted: u64,
    /// The count is not exact if a batch had an unknown outcome, because that batch may have deleted further keys.
    exact: bool,
    batches: u64,
    /// The revision before the first batch.
    began_at: Revision,
    /// The revision after the last batch.
    revision: Revision,
    /// Other clients have written these keys meanwhile.
    remaining: u64,
}

impl Report {
    fn show_deleted(&self) -> String {
        format!("deleted {}{}", if self.exact { "" } else { "at least " }, count_keys(self.deleted))
    }
}

pub async fn delete_in_batches(cluster: &Cluster, prefix: &[u8], output: Output) -> Result<(), Failure> {
    // This request gets no further retries, so that a wrong address or token is reported at once.
    let (keys, revision) = count_prefix(cluster, prefix).await.map_err(StepError::into_failure)?;
    let progress = progress::of_keys("deleting");
    progress::set_total(&progress, keys);
    let deletion = Deletion {
        cluster,
        prefix,
        plan: Plan::new(prefix, keys),
        report: Report { deleted: 0, exact: true, batches: 0, began_at: revision, revision, remaining: 0 },
        progress,
        progressed_at: Instant::now(),
    };
    let report = deletion.run(GROWTH_MAX * keys + BATCH_KEYS_MAX).await?;

    if !report.exact {
        remark("the response to a batch was lost, so the count may lack its keys");
    }
    if report.remaining > 0 {
        remark(&format!(
            "the prefix still has {}, written meanwhile: stop the writer, and run the command again",
            count_keys(report.remaining)
        ));
    }
    let Report { batches, began_at, revision, .. } = report;
    let noun = if batches == 1 { "batch" } else { "batches" };
    let text =
        format!("{} in {batches} {noun}, from revision {began_at} to {revision}", report.show_deleted());
    output.print(&text, &report)
}

struct Deletion<'a> {
    cluster: &'a Cluster,
    prefix: &'a [u8],
    plan: Plan,
    report: Report,
    /// Its position is the sum of the counts of all finished batches.
    progress: ProgressBar,
    progressed_at: Instant,
}

impl Deletion<'_> {
    async fn run(mut self, keys_max: u64) -> Result<Report, Failure> {
        loop {
            let result = match self.plan.next_step() {
                Some(_) if self.progress.position() > keys_max => {
                    return Err(Failure::Other(format!(
                        "{}, but another client keeps adding keys with this prefix. Stop it, and run the command again",
                        self.report.show_deleted()
                    )));
                }
                Some(Step::Split(prefix)) => self.split(&prefix).await,
                Some(Step::Delete(batch)) => self.delete(&batch).await,
                None => match count_prefix(self.cluster, self.prefix).await {
                    Ok((remaining, revision)) => return Ok(Report { remaining, revision, ..self.report }),
                    Err(error) => Err(error),
                },
            };
            if let Err(error) = result {
                self.wait_after(error).await?;
            }
        }
    }

    async fn split(&mut self, prefix: &[u8]) -> Result<(), StepError> {
        let first = self.cluster.first_key(prefix).await?;
        let last = self.cluster.last_key(prefix).await?;
        let pieces = match first.zip(last) {
            None => Vec::new(),
            Some((first, last)) if first.starts_with(prefix) && last.starts_with(prefix) => {
                split(&first, &last)
            }
            Some(_) => return Err(StepError::Unexpected("a listing has a key outside its prefix")),
        };
        let mut counts = Vec::new();
        for chunk in pieces.chunks(TXN_LIST_MAX) {
            let (chunk_counts, _revision) = count(self.cluster, chunk).await?;
            counts.extend(chunk_counts);
        }
        self.plan.finish_split(pieces.into_iter().zip(counts).collect());
        Ok(())
    }

    async fn delete(&mut self, batch: &Batch) -> Result<(), StepError> {
        let then = batch.pieces.iter().map(Piece::deletion).collect();
        let response = match self.cluster.txn(&Txn { then, ..Txn::default() }).await {
            Ok(response) => response,
            Err(error) => {
                // The pieces are deleted again in any case. If this attempt took effect, its keys are in no response.
                if matches!(error, WriteError::Unknown(_)) {
                    self.report.exact = false;
                }
                self.plan.shrink_below(batch);
                return Err(StepError::Write(error));
            }
        };
        for result in response.results {
            if let OpResult::Delete { deleted } = result {
                self.report.deleted += deleted;
            }
        }
        self.report.batches += 1;
        self.plan.finish_batch(batch);
        self.progressed_at = Instant::now();
        self.progress.set_prefix("deleting");
        self.progress.inc(batch.keys);
        Ok(())
    }

    /// Pauses before the next attempt, or fails if there is to be none.
    async fn wait_after(&self, error: StepError) -> Result<(), Failure> {
        let stall_ms_max = failpoint::value_or("delete-stall-ms", STALL_MS_MAX);
        let reason = match error.awaited() {
            None => "the next batch failed".to_owned(),
            Some(_) if self.progressed_at.elapsed() >= Duration::from_millis(stall_ms_max) => {
                format!("no batch has succeeded for {}", show_duration(stall_ms_max))
            }
            Some(awaited) => {
                self.progress.set_prefix(format!("waiting for {awaited}"));
                sleep(RETRY_PAUSE).await;
                return Ok(());
            }
        };
        Err(Failure::Other(format!(
            "{}, but {reason}: {}. To go on, run the command again",
            self.report.show_deleted(),
            error.into_failure()
        )))
    }
}

/// Returns the number of keys in each piece, and the revision of these numbers.
async fn count(cluster: &Cluster, pieces: &[Piece]) -> Result<(Vec<u64>, Revision), StepError> {
    let then = pieces.iter().map(|piece| Operation::count(piece.keys())).collect();
    let response =
        cluster.txn(&Txn { then, ..Txn::default() }).await.map_err(|error| cause(&error).clone())?;
    let counts = response.results.iter().filter_map(|result| match result {
        OpResult::Get { count, .. } => Some(*count),
        _ => None,
    });
    let counts: Vec<u64> = counts.collect();
    if counts.len() != pieces.len() {
        return Err(StepError::Unexpected("a count is missing"));
    }
    Ok((counts, response.revision))
}

async fn count_prefix(cluster: &Cluster, prefix: &[u8]) -> Result<(u64, Revision), StepError> {
    let (counts, revision) = count(cluster, &[Piece::Prefix(prefix.to_vec())]).await?;
    Ok((counts[0], revision))
}

enum StepError {
    Read(RequestError),
    Write(WriteError),
    /// A response is not what a node gives.
    Unexpected(&'static str),
}

impl StepError {
    /// Returns what the command waits for after this error, or `None` if waiting does not help.
    fn awaited(&self) -> Option<&'static str> {
        match self {
            StepError::Write(error) if lacks_space(error) && is_outage(cause(error)) => Some("space"),
            StepError::Write(error) => is_outage(cause(error)).then_some("the cluster"),
            StepError::Read(error) => is_outage(error).then_some("the cluster"),
            StepError::Unexpected(_) => None,
        }
    }

    fn into_failure(self) -> Failure {
        match self {
            StepError::Read(error) => WriteError::NotApplied(error).into(),
            StepError::Write(error) => error.into(),
            StepError::Unexpected(reason) => Failure::Other(format!("unexpected response: {reason}")),
        }
    }
}

impl From<RequestError> for StepError {
    fn from(error: RequestError) -> Self {
        StepError::Read(error)
    }
}

/// Returns whether any endpoint has refused the write for lack of space. The others may be down, or fail in another way.
pub fn lacks_space(error: &WriteError) -> bool {
    cause(error).failures.iter().any(|failure| matches!(failure.kind, ErrorKind::Status { status: 507, .. }))
}

fn cause(error: &WriteError) -> &RequestError {
    let (WriteError::NotApplied(cause) | WriteError::ConditionFailed(cause) | WriteError::Unknown(cause)) =
        error;
    cause
}
