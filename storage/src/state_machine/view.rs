//! The store as of one moment, for listings of several pages.
//!
//! A RocksDB snapshot borrows its database. Therefore a view on disk is a thread that owns the engine and keeps the
//! snapshot on its stack; callers request pages over a bounded channel. The thread ends with the view. A view in memory
//! is a copy of the map that shares the values. A view of an earlier revision holds nothing: it reads the history.

use std::sync::mpsc::{sync_channel, SyncSender};
use std::sync::{Arc, Weak};

use rocksdb::DBPinnableSlice;
use vaultdb_kv::{BlobId, KeyBounds, KeySet, Lease, LeaseId, Page, PageRequest, Revision, Value};

use super::page::fill_page;
use super::store_state::StoreState;
use crate::engine::interface::VisitAttributed;
use crate::engine::memory::MemoryEngine;
use crate::engine::rocksdb::view::RocksView;
use crate::engine::write_behind::WriteBehindEngine;
use crate::error::{ReadFailure, StorageError};
use crate::state::record::Position;
use crate::types::{AppliedState, LogId};

/// The number of requests that may wait in a view's channel.
const REQUESTS_MAX: usize = 1;

pub struct View {
    revision: Revision,
    log_id: Option<LogId>,
    source: Source,
    state: Weak<StoreState>,
}

enum Source {
    Disk(SyncSender<Request>),
    Memory(Box<MemoryEngine>),
    History,
}

enum Request {
    Page { page: Box<PageRequest>, response: Responder<Page> },
    Leases { after: Option<LeaseId>, leases_max: usize, response: Responder<Vec<Lease>> },
    Blobs { positions: Vec<Position>, response: Responder<Vec<Value>> },
}

type Responder<T> = SyncSender<Result<T, ReadFailure>>;

impl Request {
    /// Reads what is requested, and sends the response. Sending fails only if the caller has gone away, which is ignored.
    fn serve(&self, engine: &WriteBehindEngine, view: &RocksView<'_>) {
        match self {
            Request::Page { page, response } => {
                let scan = |bounds, reverse, visit: VisitAttributed<'_>| {
                    let scan = |span: &KeyBounds| view.scan_records(span, reverse, visit);
                    engine.for_each_key_span(&bounds, reverse, view.revision, scan)
                };
                let page = fill_page(page, scan, |positions| view.values(positions));
                let _ = response.send(page);
            }
            Request::Leases { after, leases_max, response } => {
                let leases = view.leases(*after, *leases_max).map_err(Into::into);
                let _ = response.send(leases);
            }
            Request::Blobs { positions, response } => {
                let copy = |found: Vec<DBPinnableSlice<'_>>| {
                    found.iter().map(|value| Value::copy_from_slice(value)).collect()
                };
                let blobs = view.values(positions).map(copy);
                let _ = response.send(blobs);
            }
        }
    }
}

impl View {
    /// Opens a view of everything in RocksDB. It does not see the buffered writes.
    pub(super) fn on_disk(
        engine: Arc<WriteBehindEngine>,
        state: Weak<StoreState>,
    ) -> Result<Self, StorageError> {
        let (requests, requested) = sync_channel::<Request>(REQUESTS_MAX);
        let (opened, is_open) = sync_channel(1);
        let run = move || {
            let view = match RocksView::new(&engine.rocks().db) {
                Ok(view) => view,
                Err(error) => {
                    let _ = opened.send(Err(error));
                    return;
                }
            };
            if opened.send(Ok((view.revision, view.log_id))).is_err() {
                return;
            }
            while let Ok(request) = requested.recv() {
                let read = || request.serve(&engine, &view);
                // Each read gets a thread of its own. The allocator returns memory when a thread ends, and a view may be idle for long.
                std::thread::scope(|scope| {
                    let reader = std::thread::Builder::new().name("store-view".into());
                    if reader.spawn_scoped(scope, read).is_err() {
                        read();
                    }
                });
            }
        };
        let spawned = std::thread::Builder::new().name("store-view".into()).spawn(run);
        spawned.map_err(StorageError::io("cannot start a thread"))?;
        let (revision, log_id) = is_open.recv().map_err(|_| thread_ended())??;
        Ok(Self { revision, log_id, source: Source::Disk(requests), state })
    }

    pub(super) fn in_memory(engine: &MemoryEngine, state: Weak<StoreState>) -> Self {
        let (data, AppliedState { revision, log_id, .. }) = engine.copy();
        Self { revision, log_id, source: Source::Memory(data.into()), state }
    }

    pub(super) fn of_history(revision: Revision, state: Weak<StoreState>) -> Self {
        Self { revision, log_id: None, source: Source::History, state }
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the last applied log entry. It is `None` before the first entry, and in a view of an earlier revision.
    pub fn log_id(&self) -> Option<LogId> {
        self.log_id
    }

    /// Returns a page of a listing. This may read the disk, and waits for the pages that others have requested before.
    pub fn page(&self, request: &PageRequest) -> Result<Page, ReadFailure> {
        let state = self.state.upgrade();
        if let Some(state) = &state {
            state.check()?;
        }
        let page = match &self.source {
            Source::Disk(requests) => {
                ask(requests, |response| Request::Page { page: request.clone().into(), response })?
            }
            Source::Memory(data) => fill_page::<&[u8]>(
                request,
                |bounds, reverse, visit| data.scan_attributed(&bounds, reverse, visit),
                |positions| Err(StorageError::missing_value(positions[0].revision).into()),
            ),
            Source::History => {
                let state = state.as_ref().ok_or_else(|| StorageError::refused("the store is closed"))?;
                let reader = state.published.read().reader(true);
                fill_page(
                    request,
                    |bounds, reverse, visit| {
                        let keys = KeySet::Range(bounds);
                        reader.scan_records(
                            &keys,
                            self.revision.into(),
                            reverse,
                            &mut |key, header, value| {
                                let mut attribution = Vec::new();
                                if request.query.with_attribution {
                                    reader.attribution(key, header.position)?.encode(&mut attribution);
                                }
                                visit(key, header, value, &attribution)
                            },
                        )
                    },
                    |positions| positions.iter().map(|position| reader.blob_value(*position)).collect(),
                )
            }
        };
        self.watched(page)
    }

    /// Returns the leases that follow `after`, which is the last one of the previous call. Those that are ending are left out. This
    /// may read the disk.
    pub fn leases(&self, after: Option<LeaseId>, leases_max: usize) -> Result<Vec<Lease>, ReadFailure> {
        let leases = match &self.source {
            Source::Disk(requests) => {
                ask(requests, |response| Request::Leases { after, leases_max, response })?
            }
            Source::Memory(data) => Ok(data.leases(after, leases_max)),
            Source::History => return Err(StorageError::refused("the history has no leases").into()),
        };
        self.watched(leases)
    }

    /// Returns blobs that the pages of a view of the current state [have left out](Page::blobs). This may read the disk.
    pub fn blobs(&self, ids: &[BlobId]) -> Result<Vec<Value>, ReadFailure> {
        let Source::Disk(requests) = &self.source else {
            return Err(StorageError::refused("this view has no values apart from their keys").into());
        };
        let positions = ids.iter().map(|id| Position::from(*id)).collect();
        self.watched(ask(requests, |response| Request::Blobs { positions, response })?)
    }

    /// Lets the store notice the damage that a read has found.
    fn watched<T>(&self, read: Result<T, ReadFailure>) -> Result<T, ReadFailure> {
        match self.state.upgrade() {
            Some(state) => state.watched(read),
            None => read,
        }
    }
}

/// Sends a request to the thread of a view, and waits for its response.
fn ask<T>(
    requests: &SyncSender<Request>,
    request: impl FnOnce(SyncSender<T>) -> Request,
) -> Result<T, StorageError> {
    let (responder, response) = sync_channel(1);
    requests.send(request(responder)).map_err(|_| thread_ended())?;
    response.recv().map_err(|_| thread_ended())
}

/// Returns the error for a view whose thread has ended. That thread has panicked, because it otherwise lives as long as the view.
fn thread_ended() -> StorageError {
    StorageError::Poisoned { reason: "the thread of a view ended".into() }
}
