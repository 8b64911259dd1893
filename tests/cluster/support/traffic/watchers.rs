//! Watches that run during a test and are checked at its end: one on each node, and some that fail over.

use std::future::Future;
use std::sync::{mpsc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use tokio::time::{sleep, timeout};
use vaultdb_client::{Credentials, Event, Item, Options, Revision, Watch, WatchOptions};

use crate::support::watch_check::{check_history, check_watch, Step};
use crate::support::{access, Cluster};

/// Has the keys of [`write`].
const PREFIX: &str = "watched/";
/// Changes so rarely that its watch mostly reports progress.
const RARE_KEY: &str = "watched/rare";
const RARE_ROUNDS: u64 = 100;
const WRITE_PAUSE: Duration = Duration::from_millis(40);
/// A watch's progress is recorded at least this often. Longer than the probes of two nodes that hang.
const STEP_LIMIT: Duration = Duration::from_millis(3_500);
const END_LIMIT: Duration = Duration::from_secs(90);

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

pub fn client_of(ports: &[u16]) -> vaultdb_client::Cluster {
    let credentials = access::of_port(ports[0]).map(|access| Credentials::secure(access.tls, access.token));
    let options = Options { credentials: credentials.unwrap_or_default(), ..Options::default() };
    vaultdb_client::Cluster::new(ports.iter().map(|port| format!("localhost:{port}")), options).unwrap()
}

/// Dropping it ends the watches unchecked.
pub struct Watchers {
    running: mpsc::Sender<()>,
    thread: JoinHandle<Recorded>,
}

struct Recorded {
    /// The first one has all keys, with old values.
    watches: Vec<(Watched, Vec<Step>)>,
    acknowledged: Vec<Revision>,
    listed: Vec<Item>,
}

#[derive(Debug)]
struct Watched {
    ports: Vec<u16>,
    prefix: &'static str,
    before: bool,
}

/// The revision up to which the watches are checked, and by when they must reach it.
type End = OnceLock<(Revision, Instant)>;

impl Watchers {
    /// The watches begin at the first revision. Returns once they are open.
    pub fn start(cluster: &Cluster) -> Self {
        let ports = cluster.ports();
        let failing_over = [("", true), (PREFIX, false), (RARE_KEY, true)];
        let mut all =
            Vec::from(failing_over.map(|(prefix, before)| Watched { ports: ports.clone(), prefix, before }));
        all.extend(ports.iter().map(|port| Watched { ports: vec![*port], prefix: PREFIX, before: true }));
        let ((running, stopped), (opened, open)) = (mpsc::channel(), mpsc::channel());
        let thread = std::thread::spawn(move || {
            block_on(async {
                let watches = join_all(all.iter().map(Watched::open)).await;
                opened.send(()).unwrap();
                let (client, end) = (client_of(&ports), End::default());
                let writing = async { (write(&client, &stopped).await, finish(&client, &end).await) };
                let following = join_all(watches.into_iter().map(|watch| follow(watch, &end)));
                let ((acknowledged, listed), steps) = join(writing, following).await;
                Recorded { watches: all.into_iter().zip(steps).collect(), acknowledged, listed }
            })
        });
        open.recv().expect("the watches begin");
        Self { running, thread }
    }

    /// Call it when all nodes run.
    pub fn verify(self) {
        drop(self.running);
        let Recorded { watches, acknowledged, listed } = self.thread.join().expect("all watches catch up");
        let history: Vec<Event> = watches[0].1.iter().flat_map(|(events, _)| events.clone()).collect();
        check_history(&history, &listed).unwrap();
        for revision in acknowledged {
            assert!(
                history.binary_search_by_key(&revision, |event| event.revision).is_ok(),
                "no event {revision}"
            );
        }
        for (watched, steps) in &watches {
            let wanted = history.iter().filter(|event| event.key.starts_with(watched.prefix.as_bytes()));
            let as_asked = |event: &Event| Event {
                before: event.before.clone().filter(|_| watched.before),
                ..event.clone()
            };
            let checked = check_watch(steps, &Vec::from_iter(wanted.map(as_asked)));
            checked.unwrap_or_else(|violation| panic!("{watched:?}: {violation}"));
        }
        println!("{} watches agree with a history of {} events", watches.len(), history.len());
    }
}

impl Watched {
    async fn open(&self) -> Watch {
        let options = WatchOptions { since: Some(1), before: self.before };
        client_of(&self.ports).watch(self.prefix, options).await.unwrap()
    }
}

/// Sets several keys at once, and deletes some. Returns the revisions of the acknowledged sets.
async fn write(client: &vaultdb_client::Cluster, stopped: &mpsc::Receiver<()>) -> Vec<Revision> {
    let mut acknowledged = Vec::new();
    for round in (0_u64..).take_while(|_| stopped.try_recv() == Err(mpsc::TryRecvError::Empty)) {
        let (keys, value) =
            ([0, 1, 2].map(|offset| format!("{PREFIX}{}", (round + offset) % 7)), round.to_string());
        let names = keys.iter().map(String::as_str).chain((round % RARE_ROUNDS == 0).then_some(RARE_KEY));
        acknowledged.extend(client.put_all(&Vec::from_iter(names.map(|key| (key, &*value)))).await);
        // Any outcome will do.
        drop(client.delete(&keys[1]).await);
        sleep(WRITE_PAUSE).await;
    }
    acknowledged
}

/// Lists the keys, and ends the watches at the revision of that listing.
async fn finish(client: &vaultdb_client::Cluster, end: &End) -> Vec<Item> {
    let (mut listing, mut listed) = (client.list("").await.unwrap(), Vec::new());
    while let Some(items) = listing.next_page().await.unwrap() {
        listed.extend(items);
    }
    end.set((listing.revision(), Instant::now() + END_LIMIT)).unwrap();
    // Saves the wait for progress.
    client.put(RARE_KEY, "end").await.unwrap();
    listed
}

async fn follow(mut watch: Watch, end: &End) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    loop {
        let next = timeout(STEP_LIMIT, watch.next()).await;
        if let Some((_, deadline)) = end.get() {
            assert!(Instant::now() < *deadline, "a watch is stuck at {}: {next:?}", watch.revision());
        }
        steps.push((next.ok().and_then(Result::ok).unwrap_or_default(), watch.revision()));
        if let Some((last, _)) = end.get().filter(|(last, _)| watch.revision() >= *last) {
            steps.retain(|(_, progress)| progress <= last);
            return steps;
        }
    }
}
