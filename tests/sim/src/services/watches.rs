//! Follows a watch over several nodes, and checks that it is ordered, complete and without duplicates.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use vaultdb_actors::{watch, Watch, WatchRequest, WorkerHandle};
use vaultdb_kv::{KeyBounds, KeyEvent, KeySet, ReadError, Refusal, Revision};

use super::ledger::Ledger;
use super::session::Session;
use super::transactions::any_keys;
use crate::events::{check, fail, record};
use crate::random::Random;

const CONNECTIONS_MAX: u64 = 6;
const CONNECTION_MS_MAX: u64 = 2_000;
/// How far back a watch begins.
const PAST_REVISIONS_MAX: u64 = 100;
/// A slow reader pauses for longer than compacted history is kept.
const READER_PAUSE_MS_MAX: u64 = 8_000;
const WAIT_MS: u64 = 250;
/// After so many waits without events, a watch must have all that its node had before. Counted, since a process may be paused.
const WAITS_MAX: usize = 5;

/// Some events, and the revision up to which the watch is complete with them.
type Step = (Vec<KeyEvent>, Revision);

/// What one node has sent.
#[derive(Default)]
struct Connection {
    created_at: Option<Revision>,
    steps: Vec<Step>,
    error: Option<ReadError>,
}

#[derive(Clone, Copy)]
struct Reader {
    /// Before the first read.
    pause: Duration,
    lasts: Duration,
    wait: Duration,
}

/// Each connection goes to any node, and resumes after the last complete revision.
pub async fn follow(session: &Session, random: &mut Random) {
    let keys = if random.one_in(2) { KeySet::Range(KeyBounds::default()) } else { any_keys(random) };
    let past = session.seen().saturating_sub(random.below(PAST_REVISIONS_MAX)).max(1);
    let (sets, deletes) = *random.pick(&[(true, true), (true, true), (true, false), (false, true)]);
    let start = random.one_in(2).then_some(past);
    let mut request =
        WatchRequest { with_before: random.one_in(2), sets, deletes, ..WatchRequest::new(keys, start) };
    for _ in 0..random.between(1, CONNECTIONS_MAX) {
        let pause = session.span(if random.one_in(8) { random.below(READER_PAUSE_MS_MAX) } else { 0 });
        let reader = Reader {
            pause,
            lasts: session.span(random.below(CONNECTION_MS_MAX)),
            wait: session.span(WAIT_MS),
        };
        let (node, oldest, asked) = (session.any_node(random), session.seen(), request.clone());
        let work = async move |worker, deadline| reader.connect(&worker, asked, deadline).await;
        let limit = pause + reader.lasts + reader.wait * (WAITS_MAX as u32 + 1);
        let Some(Connection { created_at, steps, error }) = session.call_for(node, limit, work).await else {
            continue;
        };
        if let (None, Some(created_at)) = (request.start, created_at) {
            session.answered("watches from now", created_at, oldest);
            request.start = Some(created_at + 1);
        }
        let Some(mut next) = request.start else { continue };
        for step in &steps {
            check(check_step(&session.ledger(), &request, next, step));
            next = next.max(step.1 + 1);
            session.count("steps of watches");
        }
        record(&format!(
            "a watch on {} went from {:?} to {next}: {error:?}",
            session.cluster.name(node),
            request.start
        ));
        if let Some(ReadError::Refused(Refusal::Compacted { oldest })) = error {
            if next >= oldest || oldest > session.ledger().span().oldest {
                fail(&format!("a watch ends although its history exists: at {next}, told {oldest}"));
            }
            session.count("compacted watches");
            next = oldest;
        }
        request.start = Some(next);
    }
}

/// `next`: the first revision that the watch has not yielded.
fn check_step(
    ledger: &Ledger,
    request: &WatchRequest,
    next: Revision,
    (events, last): &Step,
) -> Result<(), String> {
    let is_wanted = |event: &&KeyEvent| {
        request.keys.contains(event.key.as_bytes())
            && if event.after.is_some() { request.sets } else { request.deletes }
    };
    // Another watcher may have asked for the old values.
    let as_asked = |event: &KeyEvent| KeyEvent {
        before: event.before.clone().filter(|_| request.with_before),
        ..event.clone()
    };
    let all = ledger.changes(next..=*last).flat_map(|(_, change)| &change.events);
    let expected: Vec<_> = all.filter(is_wanted).map(as_asked).collect();
    if *last > ledger.revision() {
        return Err(format!("a watch reports progress that is not committed: {last}"));
    }
    if events.iter().map(as_asked).eq(expected.iter().cloned()) {
        return Ok(());
    }
    let names =
        |events: &[KeyEvent]| Vec::from_iter(events.iter().map(|event| (event.revision, event.key.clone())));
    Err(format!(
        "a watch yields wrong events: from {next} to {last} {:?}, not {:?}",
        names(events),
        names(&expected)
    ))
}

/// Runs in the process of a node.
impl Reader {
    async fn connect(self, worker: &WorkerHandle, request: WatchRequest, deadline: Instant) -> Connection {
        let mut watch = match watch(worker, request, deadline).await {
            Ok(watch) => watch,
            Err(error) => return Connection { error: Some(error), ..Connection::default() },
        };
        let mut connection = Connection { created_at: Some(watch.created_at()), ..Connection::default() };
        sleep(self.pause).await;
        let end = Instant::now() + self.lasts;
        while Instant::now() < end && connection.error.is_none() {
            connection.error = self.read(worker, &mut watch, &mut connection.steps).await.err();
        }
        connection
    }

    async fn read(
        self,
        worker: &WorkerHandle,
        watch: &mut Watch,
        steps: &mut Vec<Step>,
    ) -> Result<(), ReadError> {
        let applied = worker.revision();
        for _ in 0..WAITS_MAX {
            if let Ok(events) = timeout(self.wait, watch.next()).await {
                let events: Vec<_> = events?.iter().map(|event| KeyEvent::clone(event)).collect();
                let last = events.last().map_or(0, |event| event.revision);
                steps.push((events, last.max(watch.progress().unwrap_or(0))));
                return Ok(());
            }
            steps.extend(watch.progress().map(|progress| (Vec::new(), progress)));
        }
        steps.push((Vec::new(), applied));
        Ok(())
    }
}
