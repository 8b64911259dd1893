//! Limits the history of the keys: the leader proposes compactions, and each node removes what they discard.
//!
//! Age is measured by the monotonic clock, since this process first saw a revision. So history may live longer than the retention,
//! never shorter, unless it is too large. While a client compacts regularly, only a lack of disk space limits the history.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_kv::disk::SHARE_BYTES_MIN;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::{unix_ms, Command, HistorySpan, Revision};
use vaultdb_storage::{Cleanup, History, ReadFailure};

use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::options::HistoryOptions;
use crate::tasks::spawn_blocking;
use crate::write::propose::Proposer;
use crate::write::space_ledger::{HistorySpace, SpaceLedger};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of compactions by age during one retention time. By default, that is one a minute.
const STEPS_PER_RETENTION: u32 = 60;
/// The cleanup waits this long, so that the reads and watches that began before a compaction can finish.
const CLEANUP_DELAY: Duration = Duration::from_secs(3);

/// Proposes compactions whenever this node leads. It runs for as long as consensus does.
pub async fn compact_history(
    context: Arc<Context>,
    proposer: Arc<Proposer>,
    ledger: Arc<SpaceLedger>,
    options: HistoryOptions,
) {
    let mut ages = Ages::default();
    let mut checked = None;
    loop {
        context.tick(CHECK_INTERVAL).await;
        let Ok(history) = context.store.history_without_waiting() else { continue };
        let span = history.span();
        let by_client = history.is_compacted_by_client(unix_ms());
        drop(history);
        let options = options.with(&context.store.settings());
        let expired = ages.advance(Instant::now(), span.current, Duration::from_millis(options.retention_ms));
        let limits = Limits::new(options, expired, ledger.history_space(), by_client);
        if !context.is_leader() || checked == Some((span, limits)) {
            continue;
        }
        let targets =
            move |history: &History<'_>| Ok((limits.by_settings(history)?, limits.by_space(history)?));
        let Some((by_settings, by_space)) = blocking(&context, targets).await else {
            continue;
        };
        let revision = by_settings.max(by_space);
        // A standby cannot add an empty revision, because its revisions are those of its source.
        let revision = match context.store.follow().phase() {
            Phase::None => revision,
            _ => revision.min(span.current),
        };
        if revision <= span.oldest {
            checked = Some((span, limits));
            continue;
        }
        if by_space > by_settings {
            context.disk_budget.note_discarded_history(revision);
        }
        let command = compaction(revision, span);
        // After a failure, the next check comes to the same conclusion.
        let commands = std::iter::once(SharedCommand::new(Arc::new(command)));
        proposer.propose(commands, Instant::now() + PROPOSE_TIMEOUT).await;
    }
}

fn compaction(revision: Revision, span: HistorySpan) -> Command {
    if revision > span.current {
        // The events of the current revision cannot be compacted, so a revision without events follows it.
        Command::AdvanceRevision { by: 1 }
    } else {
        Command::ExpireHistory { revision }
    }
}

/// Removes the compacted history from this node. It runs for as long as consensus does.
pub async fn clean_history(context: Arc<Context>) {
    let mut seen = 0;
    loop {
        let compacted = span(&context).unwrap_or_default().oldest;
        sleep(CLEANUP_DELAY).await;
        let clean = move |history: &History<'_>| history.clean(compacted, Cleanup::IfLarge);
        if compacted > seen && blocking(&context, clean).await == Some(true) {
            seen = compacted;
        }
        if seen > 0 {
            blocking(&context, |history| history.reclaim()).await;
        }
        // One attempt is enough, so that a cleanup that cannot succeed holds back no entries.
        context.cleaned_revision.store(compacted, Ordering::Relaxed);
    }
}

fn span(context: &Context) -> Option<HistorySpan> {
    context.store.history_without_waiting().ok().map(|history| history.span())
}

async fn blocking<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce(&History<'_>) -> Result<T, ReadFailure> + Send + 'static,
) -> Option<T> {
    let store = context.store.clone();
    let done = spawn_blocking(move || work(&store.history()?)).await.ok()?;
    if let Err(error) = &done {
        log::warn!("cannot compact the history: {error} (retrying)");
    }
    done.ok()
}

/// The limits on the history at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Limits {
    /// Earlier revisions are too old.
    expired: Revision,
    /// This many revisions are kept whatever their age.
    revisions_min: u64,
    /// The limit on the size, which overrides both fields above.
    readable_bytes_max: u64,
    space: HistorySpace,
}

impl Limits {
    /// `expired` is the revision that was current one retention time ago. `by_client` says that a client compacts regularly.
    fn new(options: HistoryOptions, expired: Revision, space: HistorySpace, by_client: bool) -> Self {
        // The other half of the size is for compacted history that waits for its cleanup.
        let (expired, readable_bytes_max) =
            if by_client { (0, u64::MAX) } else { (expired, options.bytes_max / 2) };
        Self { expired, revisions_min: options.revisions_min, readable_bytes_max, space }
    }

    /// Returns the compaction revision that the settings ask for.
    fn by_settings(self, history: &History<'_>) -> Result<Revision, ReadFailure> {
        let by_age = self.expired.min(history.span().current.saturating_sub(self.revisions_min));
        Ok(by_age.max(by_size(history, self.readable_bytes_max)?))
    }

    /// Returns the compaction revision that the disks of the voters ask for. It may be the next revision.
    fn by_space(self, history: &History<'_>) -> Result<Revision, ReadFailure> {
        let HistorySpan { oldest, current } = history.span();
        // Without any room, the values that the events have replaced count as well. So deleting keys frees their space.
        let has_no_room = self.space.bytes_max <= SHARE_BYTES_MIN;
        let freed_from = if has_no_room { Some(oldest) } else { self.space.deleted_from };
        if let Some(from) = freed_from
            && history.holds_more(from.max(oldest), SHARE_BYTES_MIN)?
        {
            // A compaction keeps the events of its own revision. If those are large, an empty revision must follow them.
            let is_last_large = history.holds_more(current, SHARE_BYTES_MIN)?;
            return Ok(if is_last_large { current + 1 } else { current });
        }
        by_size(history, self.space.bytes_max)
    }
}

fn by_size(history: &History<'_>, bytes_max: u64) -> Result<Revision, ReadFailure> {
    match history.bytes_from(history.span().oldest)? > bytes_max {
        // A fifth more than necessary is discarded, so that this does not repeat at each check.
        true => history.revision_leaving(bytes_max / 5 * 4),
        false => Ok(0),
    }
}

/// The times at which this process saw the revisions.
#[derive(Default)]
struct Ages {
    /// Only the first one may be older than the retention.
    seen: VecDeque<(Instant, Revision)>,
}

impl Ages {
    /// Returns the last revision that is known to be older than the retention, which may differ from call to call.
    fn advance(&mut self, now: Instant, current: Revision, retention: Duration) -> Revision {
        if self.seen.back().is_none_or(|(at, _)| now - *at >= retention / STEPS_PER_RETENTION) {
            self.seen.push_back((now, current));
        }
        let is_expired = |(at, _): &&(Instant, Revision)| now - *at >= retention;
        while self.seen.get(1).filter(is_expired).is_some() {
            self.seen.pop_front();
        }
        self.seen.front().filter(is_expired).map_or(0, |(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::Key;
    use vaultdb_storage::{LogId, Op, StateMachine, StoreOptions};

    use super::*;

    #[test]
    fn revisions_expire_late_never_early() {
        let (start, mut ages, hour) = (Instant::now(), Ages::default(), Duration::from_secs(3_600));
        for second in 0..10_000_u64 {
            let expired = ages.advance(start + Duration::from_secs(second), second, hour);
            assert_eq!(expired, second.saturating_sub(3_600) / 60 * 60);
            assert!(ages.seen.len() <= 61);
        }
        let now = start + Duration::from_secs(10_000);
        assert_eq!(ages.advance(now, 10_000, 2 * hour), 0, "a longer retention holds at once");
        assert_eq!(ages.advance(now, 10_000, hour / 2), 8_160);
    }

    /// With the revisions 2 to 101, each with an event of 100,000 bytes.
    fn store() -> StateMachine {
        let set = Command::Set { pairs: vec![(Key::new("k").expect("short"), vec![0; 99_959].into())] };
        let commands =
            [Command::RaiseVersion { to: vaultdb_kv::version::PEER_MIN }].into_iter().chain(vec![set; 100]);
        let entries =
            commands.zip(1..).map(|(command, index)| (LogId { term: 1, index }, Op::Command(command.into())));
        let store = StateMachine::in_memory(StoreOptions::default());
        store.apply(&entries.collect::<Vec<_>>()).expect("in order");
        store
    }

    fn space(bytes_max: u64, deleted_from: Option<Revision>) -> HistorySpace {
        HistorySpace { bytes_max, deleted_from }
    }

    #[test]
    fn only_the_disk_limits_what_a_client_keeps() {
        let store = store();
        let history = store.history().expect("begun");
        let options = HistoryOptions { revisions_min: 0, bytes_max: 1, ..HistoryOptions::default() };
        let targets = |space| {
            let limits = Limits::new(options, 101, space, true);
            (limits.by_settings(&history).expect("in memory"), limits.by_space(&history).expect("in memory"))
        };
        assert_eq!(targets(space(10_000_000, None)), (0, 0));
        assert_eq!(targets(space(7_500_000, None)), (0, 42));
        assert_eq!(targets(space(SHARE_BYTES_MIN, None)), (0, 101));
    }

    #[test]
    fn only_large_deletes_end_a_history_that_has_room() {
        let store = store();
        let target = |deleted_from| {
            let limits = Limits::new(HistoryOptions::default(), 0, space(u64::MAX, deleted_from), false);
            limits.by_space(&store.history().expect("begun")).expect("in memory")
        };
        assert_eq!([None, Some(102), Some(100), Some(70)].map(target), [0, 0, 0, 101]);
    }

    #[test]
    fn size_wins_over_count_and_count_over_age() {
        let store = store();
        let target = |revisions_min, bytes_max, expired| {
            let options = HistoryOptions { revisions_min, bytes_max, ..HistoryOptions::default() };
            let limits = Limits::new(options, expired, space(u64::MAX, None), false);
            limits.by_settings(&store.history().expect("begun")).expect("in memory")
        };
        assert_eq!(target(10, 20_000_000, 0), 0);
        assert_eq!(target(10, 20_000_000, 50), 50);
        assert_eq!(target(70, 20_000_000, 50), 31);
        assert_eq!(target(70, 10_000_000, 50), 62);
        assert_eq!(target(70, 1, 50), 101);
    }
}
