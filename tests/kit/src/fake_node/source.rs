//! A cluster in memory for a fake node to follow. It behaves like an etcd, and fails when a test says so.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::ready;
use futures::{stream, FutureExt, StreamExt};
use tokio::sync::watch;
use vaultdb_actors::follow::{
    Connector, SourceClient, SourceCredentials, SourceError, SourceEvent, SourceFuture, SourceHead,
    SourcePage, SourceStream, WatchPart,
};
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::{LeaseId, Revision, Ttl, Value, Versioned};

const PAGE_KEYS: usize = 1_000;
const PART_EVENTS: usize = 700;

/// Set by the test.
#[derive(Debug, Clone, Default)]
pub struct SourceBehavior {
    pub cluster_id: u64,
    pub upstream: Vec<u64>,
    pub is_vaultdb: bool,
    /// Of every call, also on open connections.
    pub failure: Option<SourceError>,
    /// Of connections to these URLs.
    pub failing_urls: BTreeMap<String, SourceError>,
    pub pages_hang: bool,
    /// Pages hang once this many were sent.
    pub pages_max: Option<usize>,
    pub watches_hang: bool,
    /// The first so many watches never send anything again.
    pub dead_watches: usize,
    pub leases: BTreeMap<LeaseId, Ttl>,
}

#[derive(Debug, Default)]
struct State {
    behavior: SourceBehavior,
    revision: Revision,
    compacted: Revision,
    events: Vec<SourceEvent>,
    keys: BTreeMap<Value, Versioned>,
    /// The revision and the first key of each page that was sent.
    pages: Vec<(Revision, Value)>,
    watches: usize,
}

impl State {
    fn check(&self, revision: Revision) -> Result<(), SourceError> {
        let compacted = (revision < self.compacted).then_some(SourceError::Compacted);
        self.behavior.failure.clone().or(compacted).map_or(Ok(()), Err)
    }

    fn keys_at(&self, revision: Revision) -> BTreeMap<Value, Versioned> {
        let events = self.events.iter().take_while(|event| event.revision <= revision);
        let latest: BTreeMap<_, _> = events.map(|event| (&event.key, &event.after)).collect();
        latest.into_iter().filter_map(|(key, after)| Some((key.clone(), after.clone()?))).collect()
    }
}

#[derive(Debug, Clone)]
pub struct FakeSource(watch::Sender<State>);

impl FakeSource {
    pub fn new() -> Arc<Self> {
        let behavior = SourceBehavior { cluster_id: 7, ..SourceBehavior::default() };
        Arc::new(Self(watch::Sender::new(State { behavior, revision: 1, ..State::default() })))
    }

    pub fn set(&self, change: impl FnOnce(&mut SourceBehavior)) {
        self.0.send_modify(|state| change(&mut state.behavior));
    }

    pub fn put(&self, key: &str, value: &str) -> Revision {
        self.write([(key.to_owned(), Some(value.to_owned()))], None)
    }

    pub fn delete(&self, key: &str) -> Revision {
        self.write([(key.to_owned(), None)], None)
    }

    /// One revision, which may have no events. `None` deletes a key.
    pub fn write(
        &self,
        changes: impl IntoIterator<Item = (String, Option<String>)>,
        lease: Option<LeaseId>,
    ) -> Revision {
        self.0.send_modify(|state| {
            state.revision += 1;
            let revision = state.revision;
            for (key, value) in changes {
                let key = Value::from(key);
                let (created, version) =
                    state.keys.remove(&key).map_or((revision, 1), |old| (old.created, old.version + 1));
                let after =
                    value.map(|value| Versioned { value: value.into(), revision, created, version, lease });
                state.keys.extend(after.clone().map(|record| (key.clone(), record)));
                state.events.push(SourceEvent { key, revision, after, implicit_ttl: None });
            }
        });
        self.revision()
    }

    /// Writes a key with an implicit lease, which the source never lists: a later write has always ended it by then.
    pub fn put_with_ttl(&self, key: &str, lease: LeaseId, ttl: Ttl) {
        self.write([(key.to_owned(), Some(String::new()))], Some(lease));
        self.0.send_modify(|state| state.events.last_mut().unwrap().implicit_ttl = Some(ttl));
    }

    /// At the current revision.
    pub fn compact(&self) {
        self.0.send_modify(|state| state.compacted = state.revision);
    }

    /// Forgets all later revisions.
    pub fn restore(&self, revision: Revision) {
        self.0.send_modify(|state| {
            state.events.retain(|event| event.revision <= revision);
            (state.revision, state.keys) = (revision, state.keys_at(revision));
        });
    }

    pub fn revision(&self) -> Revision {
        self.0.borrow().revision
    }

    pub fn keys(&self) -> BTreeMap<Value, Versioned> {
        self.0.borrow().keys.clone()
    }

    pub fn events(&self) -> Vec<SourceEvent> {
        self.0.borrow().events.clone()
    }

    /// The revision and the first key of each page that was sent.
    pub fn pages_sent(&self) -> Vec<(Revision, Value)> {
        self.0.borrow().pages.clone()
    }

    pub fn watches_opened(&self) -> usize {
        self.0.borrow().watches
    }

    fn answer<T: Send + 'static>(&self, answer: impl FnOnce(&State) -> T) -> SourceFuture<T> {
        let state = self.0.borrow();
        ready(state.check(Revision::MAX).map(|()| answer(&state))).boxed()
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        self.0.subscribe().wait_for(condition).await.unwrap();
    }

    async fn page(&self, revision: Revision, page: SourcePage) -> Result<SourcePage, SourceError> {
        let hangs = |state: &State| {
            state.behavior.pages_hang || state.behavior.pages_max.is_some_and(|max| state.pages.len() >= max)
        };
        self.until(|state| state.behavior.failure.is_some() || !hangs(state)).await;
        self.0.borrow().check(revision)?;
        self.0.send_modify(|state| {
            state.pages.extend(page.records.first().map(|(key, _)| (revision, key.clone())))
        });
        Ok(page)
    }

    /// The parts with all revisions from `from` on, once there are any, and the revision after them.
    async fn parts(&self, watch: usize, from: Revision) -> Result<(Vec<WatchPart>, Revision), SourceError> {
        self.until(|State { behavior, revision, .. }| {
            let has_news = behavior.failure.is_some() || (!behavior.watches_hang && *revision >= from);
            has_news && watch > behavior.dead_watches
        })
        .await;
        let state = self.0.borrow();
        state.check(from)?;
        let events = &state.events[state.events.partition_point(|event| event.revision < from)..];
        let part = |(index, chunk): (usize, &[SourceEvent])| WatchPart::Events {
            events: chunk.to_vec(),
            is_fragment: (index + 1) * PART_EVENTS < events.len(),
        };
        let parts = events.chunks(PART_EVENTS).enumerate().map(part);
        Ok((parts.chain([WatchPart::Progress(state.revision)]).collect(), state.revision + 1))
    }
}

impl Connector for FakeSource {
    fn connect(&self, url: &str, _: &Credentials) -> SourceFuture<Arc<dyn SourceClient>> {
        let failure = self.0.borrow().behavior.failing_urls.get(url).cloned();
        match failure {
            Some(failure) => ready(Err(failure)).boxed(),
            None => self.answer(|_| Arc::new(self.clone()) as Arc<dyn SourceClient>),
        }
    }
}

impl SourceClient for FakeSource {
    fn received_bytes(&self) -> u64 {
        0
    }

    fn head(&self) -> SourceFuture<SourceHead> {
        self.answer(|State { behavior, revision, .. }| SourceHead {
            cluster_id: behavior.cluster_id,
            revision: *revision,
            upstream: behavior.upstream.clone(),
            is_vaultdb: behavior.is_vaultdb,
        })
    }

    fn pages(&self, revision: Revision, from: Value) -> SourceStream<SourcePage> {
        let records = Vec::from_iter(self.0.borrow().keys_at(revision).split_off(&from));
        let page = |first: usize| SourcePage {
            records: records[first..].iter().take(PAGE_KEYS).cloned().collect(),
            remaining: (records.len() - first) as u64,
        };
        let (pages, this) =
            (Vec::from_iter((0..records.len().max(1)).step_by(PAGE_KEYS).map(page)), self.clone());
        let send = move |page| {
            let this = this.clone();
            async move { this.page(revision, page).await }
        };
        stream::iter(pages).then(send).boxed()
    }

    fn watch(&self, revision: Revision) -> SourceStream<WatchPart> {
        self.0.send_modify(|state| state.watches += 1);
        let watch = self.watches_opened();
        let next = move |(this, from): (Self, Option<Revision>)| async move {
            Some(match this.parts(watch, from?).await {
                Ok((parts, next)) => (Vec::from_iter(parts.into_iter().map(Ok)), (this, Some(next))),
                Err(error) => (vec![Err(error)], (this, None)),
            })
        };
        stream::unfold((self.clone(), Some(revision)), next).flat_map(stream::iter).boxed()
    }

    fn lease(&self, id: LeaseId) -> SourceFuture<Option<Ttl>> {
        self.answer(|state| state.behavior.leases.get(&id).copied())
    }

    fn leases(&self) -> SourceFuture<Vec<LeaseId>> {
        self.answer(|state| state.behavior.leases.keys().copied().collect())
    }

    fn credentials(&self, _: Option<u64>) -> SourceFuture<Option<SourceCredentials>> {
        self.answer(|_| Some(SourceCredentials::default()))
    }
}
