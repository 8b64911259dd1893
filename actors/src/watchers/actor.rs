//! Reads the history for the watchers of one worker, on that worker's arbiter. Without watchers, writes do not wake it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::fut::wrap_future;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context};
use futures::future::{abortable, join, AbortHandle};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::sleep;
use vaultdb_kv::{Interest, KeyEvents, ReadError, Revision};

use super::table::Table;
use super::totals::WatchTotals;
use crate::replica::Replica;
use crate::runtime::lifecycle::{impl_supervised, ExitNotice};
use crate::store::blocking::read_history;

/// Least time between two reads of new revisions, so that frequent writes share one. A single write is read at once.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(1);
/// If the disk takes longer, the watches that wait for it end.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// One for new revisions, one to catch up.
const DISK_READS_MAX: usize = 2;

/// What the watches of a worker share with its actor.
pub(crate) struct Watchers {
    pub table: Mutex<Table>,
    pub totals: Arc<WatchTotals>,
    pub added: Notify,
    pub lagging: Notify,
    /// Stops the current actor. One that was replaced because it hung would otherwise go on.
    reading: Mutex<Option<AbortHandle>>,
}

impl Watchers {
    pub fn new(totals: Arc<WatchTotals>) -> Arc<Self> {
        let (table, added, lagging, reading) = Default::default();
        Arc::new(Self { table, totals, added, lagging, reading })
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
        let disk_reads = Arc::new(Semaphore::new(DISK_READS_MAX));
        let reader = Reader { replica, watchers: watchers.clone(), disk_reads };
        let (reading, handle) = abortable(async move { join(reader.follow(), reader.catch_up()).await });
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
    disk_reads: Arc<Semaphore>,
}

impl Reader {
    /// Reads new revisions until consensus stops.
    async fn follow(&self) {
        let mut applied = self.replica.subscribe_applied();
        loop {
            applied.mark_unchanged();
            let (unread, current) = (self.watchers.table.lock().unread(), self.replica.revision());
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

    async fn read_new(&self, from: Revision, current: Revision) {
        let watchers = self.watchers.clone();
        let read = self.read(from, move |key| watchers.table.lock().interest(key)).await;
        let mut table = self.watchers.table.lock();
        // Otherwise all watchers have left meanwhile.
        if table.unread() == Some(from) {
            match read {
                Ok(read) => table.publish(read),
                // For example, an installed snapshot has a history that begins later.
                Err(_) => table.skip(current),
            }
        }
    }

    /// Takes turns: the oldest watchers collect the others on their way, and the newest ones need not wait for them.
    async fn catch_up(&self) {
        let mut revision = self.replica.revision();
        for for_oldest in [true, false].into_iter().cycle() {
            let started = Instant::now();
            let Some(planned) = self.watchers.table.lock().plan_catch_up(for_oldest) else {
                self.watchers.lagging.notified().await;
                continue;
            };
            self.watchers.totals.count_catch_up_read();
            let (from, catch_up) = (planned.from, Arc::new(Mutex::new(planned)));
            let shared = catch_up.clone();
            match self.read(from, move |key| shared.lock().interest(key)).await {
                Ok(read) => self.watchers.table.lock().offer(&mut catch_up.lock(), read),
                Err(error) => self.watchers.table.lock().fail(&catch_up.lock(), &error),
            }
            let before = std::mem::replace(&mut revision, self.replica.revision());
            let for_writes = catch_up.lock().pause(started.elapsed());
            pause(if revision > before { for_writes } else { Duration::ZERO }).await;
        }
    }

    async fn read(
        &self,
        from: Revision,
        interest: impl Fn(&[u8]) -> Interest + Send + 'static,
    ) -> Result<KeyEvents, ReadError> {
        let deadline = Instant::now() + READ_TIMEOUT;
        read_history(&self.replica, &self.disk_reads, deadline, move |history| {
            history.events(from, &interest)
        })
        .await
    }
}

/// Lets the other tasks of the worker run, even if `time` is zero.
async fn pause(time: Duration) {
    match time.is_zero() {
        true => yield_now().await,
        false => sleep(time).await,
    }
}
