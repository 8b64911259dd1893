//! Decides when to list, upload and delete, and reports the outcome.
//!
//! Invariant: only this loop changes what the node knows of the archive, and after any failure it lists before it writes.

use std::future::Future;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::task::{spawn_blocking, spawn_local, JoinHandle};
use tokio::time::{sleep, sleep_until};
use vaultdb_actors::{settings, BackupProgress, BackupReport, WorkerHandle};
use vaultdb_kv::{unix_ms, Backoff, DutyCycle, Revision};

use super::changes::{self, NotUploaded};
use super::credentials::Credentials;
use super::evidence::Verdict;
use super::target::{Setback, Target, UploadOptions};
use super::tip::Tip;
use super::{full, own_line, presence, retention};
use crate::error::ArchiveError;
use crate::line::line_of;
use crate::object::{Folder, Object};
use crate::store::Archive;

/// Longest time until a new leader, a compaction or the end of a job is noticed.
const TICK: Duration = Duration::from_millis(250);
/// After a failure. It doubles with each further one, up to the interval of the changes.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longest time between two listings that trust nothing known, and so find objects that were lost.
const SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// Longest time between two searches for expired objects.
const RETENTION_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// An attempt that failed is followed by a pause as long as it took.
const FAILED_JOBS: DutyCycle = DutyCycle { pause_factor: 1, pause_max: Duration::from_secs(300) };

/// Keeps the archive up to date while this node leads, and `progress` on every node. Never returns, and may be dropped at any time.
///
/// `open` may block, and is repeated until it succeeds. Its argument says whether the archive may still be begun.
pub async fn upload(
    worker: WorkerHandle,
    open: impl Fn(bool) -> Result<Archive, ArchiveError> + Clone + Send + 'static,
    options: UploadOptions,
    progress: Arc<BackupProgress>,
) {
    let mut reporter = Reporter { progress, problem: None };
    let pause = RETRY_PAUSE.min(options.changes_interval);
    loop {
        let is_new = !settings::has_begun_archive(&worker);
        let open = open.clone();
        match (spawn_blocking(move || open(is_new)).await, worker.status().await.cluster) {
            (Ok(Ok(archive)), Some(cluster)) => {
                let target = Target {
                    worker: worker.clone(),
                    archive,
                    cluster_id: cluster.cluster_id,
                    options: options.clone(),
                };
                upload_until_vanished(Uploader::new(target, pause), &mut reporter).await;
                sleep(options.changes_interval).await;
            }
            (Ok(Err(ArchiveError::Store { location, cause, .. })), _) if !is_new => {
                reporter.report(None, Some(format!("{} ({cause})", ArchiveError::Vanished { location })));
            }
            (Ok(Err(error)), _) => reporter.report(None, Some(error.to_string())),
            (Err(error), _) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => {}
        }
        sleep(pause).await;
    }
}

async fn upload_until_vanished(mut uploader: Uploader, reporter: &mut Reporter) {
    let mut age = Age::default();
    loop {
        uploader.step().await;
        if let Some((Setback::Vanished(problem), _)) = uploader.setback {
            return reporter.report(None, Some(problem));
        }
        let by_name = |last: Object| Duration::from_millis(unix_ms().saturating_sub(last.time_ms));
        let archived = uploader.tip.map(|tip| (tip.last.revision, by_name(tip.last)));
        let archived = age.update(archived, uploader.target.worker.revision(), Instant::now());
        if let Some(log_index) = uploader.credentials.current_if_archived(&uploader.target) {
            reporter.progress.report_credentials(log_index);
        }
        reporter.report(archived, uploader.problem());
        sleep_until(uploader.round_at.min(Instant::now() + TICK).into()).await;
    }
}

struct Reporter {
    progress: Arc<BackupProgress>,
    problem: Option<String>,
}

impl Reporter {
    fn report(&mut self, archived: Option<(Revision, Instant)>, problem: Option<String>) {
        match &problem {
            same if *same == self.problem => {}
            Some(problem) => log::warn!("continuous backup: {problem} (retrying)"),
            None => log::info!("continuous backup: the problem has ended"),
        }
        self.problem.clone_from(&problem);
        self.progress.report(BackupReport { archived, problem });
    }
}

struct Uploader {
    target: Target,
    pause: Duration,
    leads: bool,
    tip: Option<Tip>,
    /// Whether the archive may have more than `tip`, even if this node leads.
    must_list: bool,
    /// Where the next segment begins. Beyond the tip while the full backup that it needs is not finished, and before the tip
    /// if a full backup has overtaken the segments.
    position: Option<Revision>,
    credentials: Credentials,
    is_writable: bool,
    /// Of the last round, with the number of rounds that have failed in a row.
    setback: Option<(Setback, u32)>,
    full: Job,
    retention: Job,
    round_at: Instant,
    list_at: Instant,
    survey_at: Instant,
    full_at: Instant,
    retention_at: Instant,
}

impl Uploader {
    fn new(target: Target, pause: Duration) -> Self {
        let now = Instant::now();
        Self {
            target,
            pause,
            leads: false,
            tip: None,
            must_list: true,
            position: None,
            credentials: Credentials::default(),
            is_writable: false,
            setback: None,
            full: Job::new(pause),
            retention: Job::new(pause),
            round_at: now,
            list_at: now,
            survey_at: now,
            full_at: now,
            retention_at: now,
        }
    }

    fn problem(&self) -> Option<String> {
        let of_jobs = [&self.full, &self.retention].map(|job| job.setback.as_ref().filter(|_| self.leads));
        let of_round = self.setback.as_ref().map(|(setback, _)| setback);
        of_round.into_iter().chain(of_jobs.into_iter().flatten()).find_map(|setback| match setback {
            Setback::Problem(problem) | Setback::Vanished(problem) => Some(problem.clone()),
            Setback::NotReady => None,
        })
    }

    async fn step(&mut self) {
        let began = Instant::now();
        if !self.is_due().await {
            return;
        }
        let interval = self.target.options.changes_interval;
        self.round_at = began + interval;
        let outcome = self.round().await;
        let failures = self.setback.take().map_or(0, |(_, failures)| failures);
        if let Err(setback) = outcome {
            self.round_at = Instant::now() + Backoff::new(self.pause, interval).pause_after(failures);
            (self.setback, self.must_list) = (Some((setback, failures.saturating_add(1))), true);
        }
    }

    /// Takes note of what has happened since the last step.
    async fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let leads = self.target.worker.leadership().is_local;
        if leads != self.leads {
            // A full backup that is under way goes on: it is as good as the next leader's.
            (self.leads, self.position, self.survey_at, self.round_at) = (leads, None, now, now);
        }
        if let Some(began) = self.full.take_ended() {
            // Even one that failed may have arrived.
            (self.must_list, self.round_at) = (true, now);
            if self.full.setback.is_none() {
                self.full_at = began + self.target.options.full_interval;
                self.credentials.renew();
            }
        }
        if self.retention.take_ended().is_some() && self.retention.setback.is_some() {
            self.retention_at = now;
        }
        if self.leads && self.setback.is_none() && self.credentials.is_due(&self.target) {
            return true;
        }
        let behind = self.position.filter(|position| *position < self.target.worker.revision());
        match behind.filter(|_| self.setback.is_none() && now < self.round_at) {
            Some(position) => changes::are_urgent(&self.target, position).await,
            None => now >= self.round_at,
        }
    }

    async fn round(&mut self) -> Result<(), Setback> {
        self.find_tip().await?;
        check_encryption(&self.target, self.tip).await?;
        // Before any write: it may make room in an archive that is full.
        if self.leads
            && self.tip.is_some()
            && Instant::now() >= self.retention_at
            && self.retention.may_start()
        {
            self.retention_at =
                Instant::now() + RETENTION_INTERVAL_MAX.min(self.target.options.full_interval);
            self.retention.start(retention::delete_expired(self.target.clone()));
        }
        if !self.is_writable {
            self.target.archive.check_writable().await?;
            self.is_writable = true;
        }
        self.credentials.update(&self.target, self.leads).await?;
        if self.leads {
            self.upload_changes().await?;
            self.begin_full().await?;
        }
        Ok(())
    }

    async fn find_tip(&mut self) -> Result<(), Setback> {
        let now = Instant::now();
        let surveys = now >= self.survey_at;
        let is_behind = self.tip.is_none_or(|tip| tip.last.revision < self.target.worker.revision())
            || self.credentials.is_due(&self.target);
        let must_record = self.leads && settings::unrecorded_archive(&self.target.worker).is_some();
        // The leader lists, too: a copy of this cluster may be writing, or its machine was set back while it ran.
        if !(surveys || self.must_list || must_record || (is_behind && now >= self.list_at)) {
            return Ok(());
        }
        let followed = match self.tip.filter(|_| !surveys) {
            Some(known) => Some(Tip::find(&self.target, Some(known)).await?),
            None => None,
        };
        let tip = match followed {
            Some((Some(tip), verdict)) if verdict != Verdict::Foreign => Some(tip),
            Some(_) | None => self.find_line().await?,
        };
        let options = &self.target.options;
        if let Some(tip) = tip.filter(|tip| self.tip.is_none_or(|known| known.full != tip.full)) {
            self.full_at = now + tip.next_full_in(options, unix_ms());
        }
        // Each regular round lists, but not each of those that work off a backlog.
        (self.tip, self.list_at) = (tip, now + options.changes_interval / 2);
        if surveys {
            self.survey_at = now + SURVEY_INTERVAL_MAX.min(options.full_interval);
            self.credentials.forget();
        }
        if tip.is_none() {
            presence::check(&self.target).await?;
        } else if must_record {
            presence::record(&self.target).await;
        }
        self.must_list = false;
        Ok(())
    }

    /// Ends all work on a line that the cluster leaves.
    async fn find_line(&mut self) -> Result<Option<Tip>, Setback> {
        let (folder, tip) = own_line::find(&self.target).await?;
        if folder != self.target.cluster_id {
            if tip.is_none() {
                log::warn!(
                    "{} has revisions that are not this cluster's, whose disks must have been rolled back or copied: the backup continues \
                     in timeline {}, and a restore needs --cluster {folder}",
                    self.target.archive.location(),
                    line_of(&folder)
                );
            }
            (self.target.cluster_id, self.tip, self.position) = (folder, None, None);
            self.credentials = Credentials::default();
            (self.full, self.retention) = (Job::new(self.pause), Job::new(self.pause));
        }
        Ok(tip)
    }

    /// Leaves no position if the segments cannot go on without a full backup.
    async fn upload_changes(&mut self) -> Result<(), Setback> {
        if let Some(tip) = self.tip {
            let (begins, reached) = (tip.last.beginning().0, tip.last.revision);
            self.position = match self.position {
                None => tip.end_of_segments(&self.target).await?,
                Some(position) if !tip.is_proven => Some(position),
                // Another leader's upload, or one whose outcome was unknown.
                Some(position) if (begins..reached).contains(&position) => Some(reached),
                // Objects were lost, or a full backup has failed. The history may still have what is missing.
                Some(position) if position > reached && self.full.may_start() => Some(reached),
                Some(position) => Some(position),
            };
        }
        let until = self.target.worker.revision();
        let Some(after) = self.position.filter(|after| *after < until) else { return Ok(()) };
        match changes::upload(&self.target, after, until).await {
            Ok(segment) => {
                self.position = Some(segment.revision);
                self.tip.iter_mut().for_each(|tip| tip.extend(segment));
                if segment.revision < until {
                    self.round_at = Instant::now();
                }
            }
            Err(NotUploaded::Compacted) => {
                self.position = self.tip.and_then(|tip| tip.proven()).filter(|archived| *archived > after);
                if self.position.is_some() {
                    self.round_at = Instant::now();
                }
            }
            Err(NotUploaded::Failed(setback)) => return Err(setback),
        }
        Ok(())
    }

    async fn begin_full(&mut self) -> Result<(), Setback> {
        let suffices = match self.tip.zip(self.position) {
            Some((tip, position)) => {
                position <= tip.last.revision
                    && !tip.is_outweighed()
                    && !full::has_old_quotas(&self.target, tip.full)
                    && !tip.hides_fall(&self.target).await?
            }
            None => false,
        };
        if suffices && Instant::now() < self.full_at {
            self.full.setback = None;
        } else if self.full.may_start() {
            let backup = full::begin(&self.target).await?;
            if let (Some(tip), None) = (self.tip, self.position) {
                log::warn!(
                    "the history no longer has the changes that the archive needs: a full backup follows, and the revisions \
                     between {} and {} may not be restorable",
                    tip.last.revision,
                    backup.header.revision
                );
            }
            self.position.get_or_insert(backup.header.revision);
            self.full.start(full::upload(self.target.clone(), backup));
        }
        Ok(())
    }
}

/// Work that takes long and runs beside the segments: a full backup, or deleting.
///
/// Runs one attempt at a time, which ends when this is dropped.
struct Job {
    running: Option<(JoinHandle<Result<(), Setback>>, Instant)>,
    pause_min: Duration,
    paused_until: Instant,
    /// Of the last attempt.
    setback: Option<Setback>,
}

impl Job {
    fn new(pause_min: Duration) -> Self {
        Self { running: None, pause_min, paused_until: Instant::now(), setback: None }
    }

    fn may_start(&self) -> bool {
        self.running.is_none() && Instant::now() >= self.paused_until
    }

    fn start(&mut self, attempt: impl Future<Output = Result<(), Setback>> + 'static) {
        self.running = Some((spawn_local(attempt), Instant::now()));
    }

    /// Takes the outcome of an attempt that has ended, and returns when that began. Passes a panic on to the supervisor.
    fn take_ended(&mut self) -> Option<Instant> {
        let (task, began) = self.running.as_mut().filter(|(task, _)| task.is_finished())?;
        let (outcome, began) = (task.now_or_never()?, *began);
        self.running = None;
        self.setback = match outcome {
            Ok(outcome) => outcome.err(),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_) => Some(Setback::NotReady),
        };
        if self.setback.is_some() {
            self.paused_until = Instant::now() + FAILED_JOBS.pause_after(began.elapsed()).max(self.pause_min);
        }
        Some(began)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.running {
            task.abort();
        }
    }
}

/// Keeps plain text out of an encrypted archive.
///
/// The archive itself tells, so this also holds for a cluster that has no replicated settings yet, or was restored without them.
async fn check_encryption(target: &Target, tip: Option<Tip>) -> Result<(), Setback> {
    let Target { archive, options, .. } = target;
    if !options.recipients.is_empty() || options.may_end_encryption {
        return Ok(());
    }
    let is_encrypted = match tip {
        Some(tip) => tip.full.is_encrypted || tip.last.is_encrypted,
        None => has_encrypted_cluster(target).await?,
    };
    if is_encrypted {
        return Err(Setback::Problem(format!(
            "{} is encrypted, and this node has no recipient, so it uploads nothing: give the public key with \
             `vaultdb config set backup_recipient KEY` or --backup-recipient, or allow plain text with \
             `vaultdb config set backup_recipient off`",
            archive.location()
        )));
    }
    Ok(())
}

async fn has_encrypted_cluster(Target { archive, .. }: &Target) -> Result<bool, ArchiveError> {
    for id in archive.cluster_folders().await? {
        let newest = match archive.list(&id, Folder::Full, 0).await?.pop() {
            // Segments do not wait for the first full backup.
            None => archive.list(&id, Folder::Changes, 0).await?.pop(),
            full => full,
        };
        if newest.is_some_and(|object| object.is_encrypted) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Tells when the newest archived revision was still the current one.
///
/// The name of an object tells when its revision became current. After idle time that is too early, so the node also notes when
/// it saw its own revisions.
#[derive(Debug, Default)]
struct Age {
    archived: Option<(Revision, Instant)>,
    /// A revision that is not archived yet, and when it was current.
    awaited: Option<(Revision, Instant)>,
}

impl Age {
    /// `archived`: the revision, and its age by its name. `current`: the revision of the local store.
    fn update(
        &mut self,
        archived: Option<(Revision, Duration)>,
        current: Revision,
        now: Instant,
    ) -> Option<(Revision, Instant)> {
        self.archived = archived.map(|(revision, by_name)| {
            let by_name = now.checked_sub(by_name).unwrap_or(now);
            let at = match self.archived {
                _ if revision >= current => now,
                // The wall clock may have jumped since.
                Some((known, at)) if known == revision => at,
                Some((known, at)) if known < revision => at.max(by_name),
                _ => by_name,
            };
            let seen = self.awaited.take_if(|(awaited, _)| *awaited <= revision);
            (revision, seen.map_or(at, |(_, seen)| at.max(seen)))
        });
        self.awaited.get_or_insert((current, now));
        self.archived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_idle_time_nor_a_wrong_clock_changes_the_age() {
        let (mut age, start, seconds) = (Age::default(), Instant::now(), Duration::from_secs);
        for (now_s, archived, by_name_s, current, expected_s, what) in [
            (100, 5, 30, 6, 30, "at the start, only the name tells"),
            (110, 6, 9_000, 6, 0, "idle"),
            (200, 6, 9_090, 6, 0, "still idle"),
            (201, 6, 9_091, 7, 1, "a write"),
            (210, 6, 0, 9, 10, "the clock was set back"),
            (212, 8, 9_000, 9, 11, "the clock is ahead"),
            (220, 10, 2, 12, 2, "the name tells more"),
            (230, 5, 160, 12, 160, "objects were lost"),
        ] {
            let now = start + seconds(now_s);
            let found = age.update(Some((archived, seconds(by_name_s))), current, now);
            assert_eq!(found, Some((archived, now - seconds(expected_s))), "{what}");
        }
        assert_eq!(age.update(None, 12, start + seconds(240)), None);
    }
}
