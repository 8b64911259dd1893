//! What this node has heard from the source: its revision over time, which gives the lag, and the answers that reads wait for.
//! Outlives a restart of the actor that asks.
//!
//! Invariant: a read takes only the answer to a question that was asked after the read began.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{watch, Notify};
use vaultdb_kv::follow::{FollowState, Following, Pause, Source};
use vaultdb_kv::limits::UPSTREAM_CLUSTERS_MAX;
use vaultdb_kv::Revision;

use super::interface::SourceHead;
use super::status::{CredentialStatus, FollowStatus};

/// With more, the lag in seconds is only less exact.
const SAMPLES_MAX: usize = 4_096;
/// A node that has the revision of an answer this recent reports no lag.
const RECENT: Duration = Duration::from_secs(1);
/// A write to the former source is reported for this time.
const STRAY_WRITE_SHOWN: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Contact {
    questions: AtomicU64,
    /// Notified by each read that waits.
    pub wanted: Notify,
    answer: watch::Sender<Option<Answer>>,
    heard: Mutex<Heard>,
    /// The epoch in which all keys were found equal to those of the source.
    compared: Mutex<Option<u64>>,
    /// The first write to the former source that is reported, and the time of the last one.
    stray_write: Mutex<Option<(String, Instant)>>,
}

pub(crate) struct Question {
    number: u64,
    asked: Instant,
}

#[derive(Clone)]
pub(super) struct Answer {
    pub question: u64,
    pub cluster_id: u64,
    pub revision: Result<Revision, String>,
}

#[derive(Default)]
struct Heard {
    cluster_id: u64,
    latest: Option<Revision>,
    upstream: Option<Vec<u64>>,
    /// Each revision includes all that the source had acknowledged at that time. Both ascend.
    samples: VecDeque<(Revision, Instant)>,
    problem: Option<String>,
}

impl Heard {
    fn add_sample(&mut self, revision: Revision, asked: Instant, position: Revision) {
        self.latest = self.latest.max(Some(revision));
        while self.samples.get(1).is_some_and(|(second, _)| *second <= position) {
            self.samples.pop_front();
        }
        let is_repeated = self.samples.back().is_some_and(|(last, _)| *last >= revision);
        if is_repeated || self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_back();
        }
        self.samples.push_back((revision, asked));
    }

    fn staleness(&self, position: Revision, now: Instant) -> Option<Duration> {
        let reached = self.samples.partition_point(|(revision, _)| *revision <= position);
        Some(now.saturating_duration_since(self.samples[reached.checked_sub(1)?].1))
    }

    fn lag(&self, position: Revision, now: Instant) -> Option<Duration> {
        let staleness = self.staleness(position, now)?;
        let is_current = self.latest <= Some(position) && staleness < RECENT;
        Some(if is_current { Duration::ZERO } else { staleness })
    }
}

impl Contact {
    /// Called before the source is asked.
    pub fn begin_question(&self) -> Question {
        Question { number: self.questions.fetch_add(1, Ordering::SeqCst) + 1, asked: Instant::now() }
    }

    /// `position` is the revision of the local store.
    pub fn record(
        &self,
        source: &Source,
        question: &Question,
        position: Revision,
        head: Result<SourceHead, String>,
    ) {
        let revision = head.as_ref().map(|head| head.revision).map_err(String::clone);
        self.with_heard(source, |heard| {
            heard.problem = revision.clone().err();
            if let Ok(mut head) = head {
                heard.add_sample(head.revision, question.asked, position);
                head.upstream.truncate(UPSTREAM_CLUSTERS_MAX);
                heard.upstream = Some(head.upstream);
            }
        });
        let answer = Answer { question: question.number, cluster_id: source.cluster_id, revision };
        self.answer.send_replace(Some(answer));
    }

    /// For new URLs or credentials.
    pub fn forget_problem(&self) {
        self.heard.lock().problem = None;
    }

    pub fn set_compared(&self, epoch: Option<u64>) {
        *self.compared.lock() = epoch;
    }

    /// Returns whether it is the first. Otherwise the text stays, because each new one is an event.
    pub fn note_stray_write(&self, problem: &str) -> bool {
        let reported = self.stray_write();
        let is_first = reported.is_none();
        *self.stray_write.lock() = Some((reported.unwrap_or_else(|| problem.into()), Instant::now()));
        is_first
    }

    fn stray_write(&self) -> Option<String> {
        let (problem, last) = self.stray_write.lock().clone()?;
        (last.elapsed() < STRAY_WRITE_SHOWN).then_some(problem)
    }

    /// Requests a question. Returns the lowest number that it can have.
    pub(super) fn request(&self) -> (u64, watch::Receiver<Option<Answer>>) {
        let next = self.questions.load(Ordering::SeqCst) + 1;
        self.wanted.notify_one();
        (next, self.answer.subscribe())
    }

    /// The highest revision that the source has told.
    pub fn latest(&self, source: &Source) -> Option<Revision> {
        self.with_heard(source, |heard| heard.latest)
    }

    /// A store at `position` has all that the source acknowledged longer ago.
    pub(super) fn staleness(&self, source: &Source, position: Revision) -> Option<Duration> {
        self.with_heard(source, |heard| heard.staleness(position, Instant::now()))
    }

    /// The source, and the clusters that it follows. Those may have changed since the start.
    pub fn upstream(&self, source: &Source) -> Vec<u64> {
        let further = self.with_heard(source, |heard| heard.upstream.clone());
        [&[source.cluster_id], further.as_deref().unwrap_or(&source.upstream)].concat()
    }

    pub fn status(&self, state: &FollowState, revision: Revision) -> FollowStatus {
        let Some(Following { source, pause, staging, problem, has_copy, taken }) = &state.following else {
            return FollowStatus { revision, problem: self.stray_write(), ..FollowStatus::none() };
        };
        let copy = staging.as_ref().and_then(|staging| {
            // The source may have got more keys since the copy began.
            let copied = staging.progress.keys;
            Some((copied, staging.kind.source_keys()?.max(copied)))
        });
        self.with_heard(source, |heard| {
            let source_revision = heard.latest.map(|latest| latest.max(revision));
            let is_in_contact = pause.is_none() && heard.problem.is_none();
            FollowStatus {
                phase: state.phase(),
                source: source.urls.clone(),
                revision,
                source_revision,
                lag_revisions: source_revision.filter(|_| is_in_contact).map(|latest| latest - revision),
                lag: heard.lag(revision, Instant::now()).filter(|_| *has_copy),
                copied_keys: copy.map(|(copied, _)| copied),
                source_keys: copy.map(|(_, all)| all),
                compared: Some(*self.compared.lock() == Some(state.epoch)),
                credentials: taken.as_ref().map(|taken| CredentialStatus {
                    taken: taken.report.is_complete,
                    missing: taken.report.missing.clone(),
                }),
                problem: match pause {
                    Some(Pause::Halted { reason }) => Some(reason.clone()),
                    Some(Pause::Stopped) => None,
                    None => problem
                        .clone()
                        .or_else(|| heard.problem.clone())
                        .or_else(|| taken.as_ref()?.report.problem.clone()),
                },
            }
        })
    }

    /// Forgets what was heard from an earlier source.
    fn with_heard<T>(&self, source: &Source, action: impl FnOnce(&mut Heard) -> T) -> T {
        let mut heard = self.heard.lock();
        if heard.cluster_id != source.cluster_id {
            *heard = Heard { cluster_id: source.cluster_id, ..Heard::default() };
        }
        action(&mut heard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_lag_is_the_age_of_the_latest_answer_that_was_reached() {
        let (mut heard, start) = (Heard::default(), Instant::now());
        for (second, revision) in [(0, 10), (1, 10), (2, 20), (3, 30)] {
            heard.add_sample(revision, start + second * SECOND, 5);
        }
        let lag = |position, second| heard.lag(position, start + second * SECOND).map(|lag| lag.as_secs());
        assert_eq!(
            [9, 10, 19, 20, 30].map(|position| lag(position, 3)),
            [None, Some(2), Some(2), Some(1), Some(0)]
        );
        assert_eq!(lag(30, 60), Some(57), "a silent source may have been written to");
    }

    #[test]
    fn samples_are_limited_and_never_understate_the_lag() {
        let (mut heard, start) = (Heard::default(), Instant::now());
        let count = 2 * SAMPLES_MAX as u32;
        for second in 0..count {
            heard.add_sample(second.into(), start + second * SECOND, 0);
        }
        assert_eq!(heard.samples.len(), SAMPLES_MAX);
        let now = start + count * SECOND;
        assert!(
            (0..count).all(|position| heard.lag(position.into(), now) >= Some((count - position) * SECOND))
        );
        heard.add_sample(count.into(), now, count.into());
        assert_eq!(heard.samples.len(), 2);
    }
}
