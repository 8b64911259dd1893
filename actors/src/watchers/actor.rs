//! Reads the history for the watchers of one worker, on that worker's arbiter. Without watchers, writes do not wake it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::fut::wrap_future;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context};
use futures::future::{abortable, join4, AbortHandle};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::sleep;
use vaultdb_kv::{Interest, KeyEvent, KeyEvents, ReadError, Revision};
use vaultdb_storage::{History, HistoryPin, ReadFailure};

use super::rest::Rests;
use super::table::Table;
use super::totals::WatchTotals;
use super::watcher::Unread;
use crate::fairness::FairSemaphore;
use crate::replica::Replica;
use crate::runtime::lifecycle::{impl_supervised, ExitNotice};
use crate::store::blocking::read_history;
use crate::store::deadline::Deadline;

/// The shortest time between two reads of new revisions, so that frequent writes share one read. A single write is read at once.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(1);
/// Tasks run in the order in which they were woken. So after these turns, the watchers have encoded their events, and their
/// connections have sent them.
const TURNS_PER_WAKE: usize = 3;
/// If a read makes no progress for this long, the watches that wait for it end.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// One read of the disk each may run for new revisions, for catching up, and for the parts of large revisions.
const DISK_READS_MAX: usize = 3;
/// A revision is read in parts if its wanted events exceed this share of the worker's memory for events.
const REVISION_SHARE: usize = 8;
/// A part ends with the event that reaches this size. It is small, because a client that stops reading keeps one part in memory.
const PART_BYTES_MAX: usize = 64 << 10;

/// What the watches of a worker share with its actor.
pub(crate) struct Watchers {
    pub table: Mutex<Table>,
    pub totals: Arc<WatchTotals>,
    pub added: Notify,
    pub lagging: Notify,
    pub part_wanted: Notify,
    /// Watches measure large revisions one at a time.
    pub measuring: Arc<FairSemaphore>,
    /// Stops the current actor. One that was replaced because it hung would otherwise go on.
    reading: Mutex<Option<AbortHandle>>,
}

impl Watchers {
    pub fn new(totals: Arc<WatchTotals>) -> Arc<Self> {
        Arc::new(Self {
            table: Table::new(totals.bytes_max).into(),
            totals,
            added: Notify::new(),
            lagging: Notify::new(),
            part_wanted: Notify::new(),
            measuring: FairSemaphore::new(1).into(),
            reading: Mutex::default(),
        })
    }
}

pub(crate) struct WatchActor {
    _exit_notice: ExitNotice,
}

impl WatchActor {
    pub fn new(
        ctx: &mut Context<Self>,
        replica: Arc<dyn Replica>,
        watchers: &Arc<Watchers>,
        exit_notice: ExitNotice,
    ) -> Self {
        let disk_reads = Arc::new(FairSemaphore::new(DISK_READS_MAX));
        let reader = Reader { replica, watchers: watchers.clone(), disk_reads, crowded: Notify::new() };
        let (reading, handle) = abortable(async move {
            join4(reader.follow(), reader.wake_crowds(), reader.catch_up(), reader.read_parts()).await
        });
        if let Some(replaced) = watchers.reading.lock().replace(handle) {
            replaced.abort();
        }
        ctx.spawn(wrap_future(reading).map(|_, _: &mut Self, ctx: &mut Context<Self>| ctx.stop()));
        Self { _exit_notice: exit_notice }
    }
}

impl Actor for WatchActor {
    type Context = Context<Self>;
}

impl_supervised!(WatchActor);

struct Reader {
    replica: Arc<dyn Replica>,
    watchers: Arc<Watchers>,
    disk_reads: Arc<FairSemaphore>,
    crowded: Notify,
}

enum Read {
    Events(KeyEvents),
    /// The first revision is too large for memory. Its keys have been scanned, and the pin keeps it in the history.
    Large(HistoryPin),
}

/// Returns the deadline for a read that begins now.
pub(crate) fn read_deadline() -> Deadline {
    Deadline::extensible(Instant::now() + READ_TIMEOUT, READ_TIMEOUT, None)
}

impl Reader {
    /// Reads new revisions until consensus stops.
    async fn follow(&self) {
        let mut applied = self.replica.subscribe_applied();
        loop {
            applied.mark_unchanged();
            let unread = self.watchers.table.lock().unread();
            let current = self.replica.store().revision();
            match unread {
                None => self.watchers.added.notified().await,
                Some(from) if from > current => {
                    let Ok(()) = applied.changed().await else { return };
                }
                Some(from) => {
                    self.read_new(from, current).await;
                    let has_more = self.watchers.table.lock().unread().is_some_and(|next| next <= current);
                    pause(if has_more { Duration::ZERO } else { FOLLOW_INTERVAL }).await;
                }
            }
        }
    }

    /// Wakes the crowd whenever it has events, and lets it rest after each wake. A crowd that has rested is woken at once.
    async fn wake_crowds(&self) {
        let mut rests = Rests::default();
        loop {
            let began = Instant::now();
            let Some(revisions) = self.watchers.table.lock().wake_crowd() else {
                rests.note_idle();
                self.crowded.notified().await;
                continue;
            };
            for _ in 0..TURNS_PER_WAKE {
                yield_now().await;
            }
            pause(rests.after_wake(revisions, began.elapsed())).await;
        }
    }

    /// Reads the new revisions that begin at `from`, and passes their events to the table.
    async fn read_new(&self, from: Revision, current: Revision) {
        // Both closures lock the table for one key at a time, so that a large revision delays no watch.
        let watchers = self.watchers.clone();
        let interest = move |key: &[u8]| watchers.table.lock().interest(key);
        let watchers = self.watchers.clone();
        let note_large_event = move |_, key: &[u8], _| watchers.table.lock().note_large_event(from, key);
        let read = self.read(from, interest, note_large_event).await;
        let mut table = self.watchers.table.lock();
        // If the first unread revision has changed, all watchers have left during the read, and its result is of no use.
        if table.unread() == Some(from) {
            match read {
                Ok(Read::Events(read)) => table.publish(read),
                Ok(Read::Large(_)) => table.skip_large(from),
                // For example, an installed snapshot has a history that begins later.
                Err(_) => table.skip(current),
            }
        }
        if table.has_crowd() {
            self.crowded.notify_one();
        }
    }

    /// Reads the history for the watchers that lag.
    ///
    /// The reads alternate between the watchers that lag most and those that lag least. The former collect the others on their way, and the
    /// latter need not wait for them.
    async fn catch_up(&self) {
        let mut revision = self.replica.store().revision();
        for for_oldest in [true, false].into_iter().cycle() {
            let started = Instant::now();
            let Some(planned) = self.watchers.table.lock().plan_catch_up(for_oldest) else {
                self.watchers.lagging.notified().await;
                continue;
            };
            self.watchers.totals.count_catch_up_read();
            let from = planned.from;
            let catch_up = Arc::new(Mutex::new(planned));
            let asked = catch_up.clone();
            let interest = move |key: &[u8]| asked.lock().interest(key);
            let told = catch_up.clone();
            let note_large_event =
                move |index, key: &[u8], is_set| told.lock().note_large_event(index, key, is_set);
            match self.read(from, interest, note_large_event).await {
                Ok(Read::Events(read)) => self.watchers.table.lock().offer(&mut catch_up.lock(), read),
                Ok(Read::Large(pin)) => self.watchers.table.lock().offer_large(&mut catch_up.lock(), pin),
                Err(error) => self.watchers.table.lock().fail(&catch_up.lock(), &error),
            }
            // The reads pause for writes only while there are any.
            let before = revision;
            revision = self.replica.store().revision();
            let has_writes = revision > before;
            let for_writes = catch_up.lock().pause(started.elapsed());
            pause(if has_writes { for_writes } else { Duration::ZERO }).await;
        }
    }

    /// Serves the watchers of large revisions in turn.
    async fn read_parts(&self) {
        loop {
            let Some(planned) = self.watchers.table.lock().plan_part() else {
                self.watchers.part_wanted.notified().await;
                continue;
            };
            let unread = planned.clone();
            let bytes_max = PART_BYTES_MAX.min(self.revision_bytes_max());
            let read = move |history: &History<'_>| read_part(history, &unread, bytes_max);
            let part = read_history(&self.replica, &self.disk_reads, read_deadline(), read).await;
            self.watchers.table.lock().offer_part(&planned, part);
            pause(Duration::ZERO).await;
        }
    }

    /// Reads the wanted events from revision `from` on.
    ///
    /// If the first revision is too large, `note_large_event` is called for each of its events instead, with the index of the event, its
    /// key, and whether it sets the key.
    async fn read(
        &self,
        from: Revision,
        interest: impl Fn(&[u8]) -> Interest + Send + 'static,
        note_large_event: impl Fn(u32, &[u8], bool) + Send + 'static,
    ) -> Result<Read, ReadError> {
        let bytes_max = self.revision_bytes_max();
        read_history(&self.replica, &self.disk_reads, read_deadline(), move |history| {
            let read = history.events_within(from, bytes_max, &interest)?;
            let first_is_too_large = read.next <= from && from <= history.span().current;
            if !first_is_too_large {
                return Ok(Read::Events(read));
            }
            let pin = history.pin(from);
            history.survey(from, &note_large_event).map(|()| Read::Large(pin))
        })
        .await
    }

    fn revision_bytes_max(&self) -> usize {
        self.watchers.totals.bytes_max / REVISION_SHARE
    }
}

/// Returns the events, and the first index after them.
fn read_part(
    history: &History<'_>,
    unread: &Unread,
    bytes_max: usize,
) -> Result<(Vec<KeyEvent>, u32), ReadFailure> {
    let mut events = Vec::new();
    let mut bytes = 0;
    let end = unread.visit(history, |event| {
        bytes += event.bytes();
        events.push(event);
        bytes < bytes_max
    })?;
    Ok((events, end))
}

/// Lets the other tasks of the worker run, even if `time` is zero.
async fn pause(time: Duration) {
    match time.is_zero() {
        true => yield_now().await,
        false => sleep(time).await,
    }
}
