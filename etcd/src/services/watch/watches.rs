//! The watches of one stream. Only those that were woken are polled, each in its turn.
//!
//! Invariant: progress up to a revision is reported after all events up to it, and before any later one. All watches of
//! the stream stop at that revision meanwhile, so it is chosen only once none of them has to read the history.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::AcqRel};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use vaultdb_actors::{Watch, WatchEvents};
use vaultdb_kv::{KeySet, Need, Principal, ReadError, Refusal, Revision};

use super::notice::{Format, Notice, NO_WATCH};
use crate::error::Error;

#[derive(Default)]
pub(super) struct Watches {
    by_id: BTreeMap<i64, Entry>,
    /// The keys of each watch, which the stream's check of access shares.
    keys: Rc<RefCell<BTreeMap<i64, KeySet>>>,
    next_id: i64,
    woken: Arc<Woken>,
    progress: Option<Progress>,
}

/// The state of a progress request. `first` is the first watch that may not be ready for the next step.
#[derive(Clone, Copy)]
enum Progress {
    /// Events flow as usual until no watch lags.
    Deferred {
        first: i64,
    },
    Reporting {
        revision: Revision,
        first: i64,
    },
}

struct Entry {
    watch: Watch,
    /// 0 if the client has named none.
    start: Revision,
    waker: Arc<WatchWaker>,
    format: Format,
    wants_progress: bool,
    /// Since the last periodic progress.
    had_events: bool,
    owes_progress: bool,
    /// The revision in its last header. Those of a watch never decrease.
    announced: Revision,
}

#[derive(Default)]
struct Woken {
    ids: Mutex<VecDeque<i64>>,
    stream: AtomicWaker,
}

struct WatchWaker {
    id: i64,
    is_queued: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, AcqRel) {
            self.woken.ids.lock().push_back(self.id);
            self.woken.stream.wake();
        }
    }
}

impl Entry {
    fn owe_progress(&mut self) {
        self.owes_progress = true;
        self.waker.wake_by_ref();
    }
}

impl Watches {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Tells whether somebody may read the keys of all watches that the stream has at that time.
    pub(super) fn access_check(&self) -> impl Fn(&Principal) -> bool + use<> {
        let keys = self.keys.clone();
        move |principal| keys.borrow().values().all(|keys| principal.allows(&Need::read(keys)))
    }

    /// The id that the client wants, or for 0 the next free one. `None` if it is taken.
    pub(super) fn choose_id(&mut self, wanted: i64) -> Option<i64> {
        let is_free = |id: &i64| *id != NO_WATCH && !self.by_id.contains_key(id);
        if wanted != 0 {
            return Some(wanted).filter(is_free);
        }
        let id = (self.next_id..i64::MAX).find(is_free)?;
        self.next_id = id + 1;
        Some(id)
    }

    pub(super) fn add(
        &mut self,
        id: i64,
        watch: Watch,
        keys: KeySet,
        start: Revision,
        format: Format,
        wants_progress: bool,
    ) {
        let waker = Arc::new(WatchWaker { id, is_queued: AtomicBool::new(false), woken: self.woken.clone() });
        waker.wake_by_ref();
        self.keys.borrow_mut().insert(id, keys);
        self.by_id.insert(
            id,
            Entry {
                watch,
                start,
                waker,
                format,
                wants_progress,
                had_events: false,
                owes_progress: false,
                announced: 0,
            },
        );
    }

    /// Returns whether it existed.
    pub(super) fn remove(&mut self, id: i64) -> bool {
        self.keys.borrow_mut().remove(&id);
        self.by_id.remove(&id).is_some()
    }

    /// # Panics
    /// Unless it exists.
    pub(super) fn get(&mut self, id: i64) -> &mut Watch {
        &mut self.by_id.get_mut(&id).expect("it has just yielded events").watch
    }

    /// Called periodically.
    pub(super) fn notify_idle(&mut self) {
        for entry in self.by_id.values_mut().filter(|entry| entry.wants_progress) {
            if !std::mem::take(&mut entry.had_events) {
                entry.owe_progress();
            }
        }
    }

    /// Continue with [`Watches::report_progress`].
    pub(super) fn request_progress(&mut self) {
        self.progress = Some(Progress::Deferred { first: i64::MIN });
    }

    /// Whether a deferred progress no longer has to wait.
    fn is_progress_due(&mut self) -> bool {
        let Some(Progress::Deferred { first }) = &mut self.progress else { return false };
        let lagging = self.by_id.range(*first..).find(|(_, entry)| entry.watch.lags());
        lagging.map(|(id, _)| *first = *id).is_none()
    }

    /// The next events before the requested progress, and at last the progress. `None` if none is due. `current` is the revision of
    /// the node, so no watch has sent a later event.
    pub(super) async fn report_progress(&mut self, current: Revision) -> Result<Option<Notice>, Error> {
        if self.is_progress_due() {
            self.progress = Some(Progress::Reporting { revision: current, first: i64::MIN });
        }
        let Some(Progress::Reporting { revision, first }) = self.progress else { return Ok(None) };
        for (&id, entry) in self.by_id.range_mut(first..) {
            if entry.watch.lags() {
                self.progress = Some(Progress::Deferred { first: id });
                return Ok(None);
            }
            let events = entry.watch.next_until(revision).await;
            // The wait has replaced its waker.
            entry.waker.wake_by_ref();
            if !events.as_ref().is_ok_and(Vec::is_empty) {
                self.progress = Some(Progress::Reporting { revision, first: id });
                return self.notice(id, events).map(Some);
            }
        }
        self.progress = None;
        if self.by_id.values().all(|entry| entry.start <= revision + 1) {
            return Ok(Some(Notice::progress(NO_WATCH, revision)));
        }
        // Clients resume from a progress, so a watch with a later start must not get it (etcd #20221).
        self.by_id.values_mut().for_each(Entry::owe_progress);
        Ok(None)
    }

    /// `None` if a requested progress has become due.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Notice>, Error>> {
        self.woken.stream.register(cx.waker());
        // Not until the queue is empty: a watch may wake itself.
        let turns = self.woken.ids.lock().len();
        for _ in 0..turns {
            let Some(id) = self.woken.ids.lock().pop_front() else { break };
            let Some(entry) = self.by_id.get_mut(&id) else { continue };
            entry.waker.is_queued.swap(false, AcqRel);
            let waker = Waker::from(entry.waker.clone());
            if let Poll::Ready(events) =
                entry.watch.poll_until(&mut Context::from_waker(&waker), Revision::MAX)
            {
                waker.wake();
                return Poll::Ready(self.notice(id, events).map(Some));
            }
            let progress = std::mem::take(&mut entry.owes_progress).then(|| entry.watch.progress()).flatten();
            if let Some(revision) = progress.filter(|revision| *revision >= entry.announced) {
                return Poll::Ready(Ok(Some(Notice::progress(id, revision))));
            }
        }
        match self.is_progress_due() {
            true => Poll::Ready(Ok(None)),
            false => Poll::Pending,
        }
    }

    fn notice(&mut self, id: i64, events: Result<WatchEvents, ReadError>) -> Result<Notice, Error> {
        if let Err(ReadError::Refused(Refusal::Compacted { oldest })) = events {
            self.remove(id);
            return Ok(Notice::compacted(id, oldest));
        }
        let (events, entry) = (events?, self.by_id.get_mut(&id).expect("it was just polled"));
        entry.had_events = true;
        let last = events.last().map_or(0, |event| event.revision);
        let reached = entry.watch.progress().unwrap_or(last);
        // As in etcd, a watch that catches up learns how far behind it is.
        let is_behind = reached < entry.watch.created_at() || entry.watch.lags();
        let revision = if is_behind { entry.watch.store_revision() } else { reached };
        let limit = match self.progress {
            Some(Progress::Reporting { revision, .. }) => revision,
            _ => Revision::MAX,
        };
        entry.announced = entry.announced.max(revision.min(limit));
        Ok(Notice::events(id, entry.announced, events, entry.format))
    }
}
