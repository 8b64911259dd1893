//! Watches yield every event once, however slowly they are read. Issue numbers are those of etcd's defects.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::FutureExt;
use tokio::task::yield_now;
use tokio::time::timeout;
use vaultdb_actors::{watch, watch_stats, ActorFault, Options, Watch, WatchEvents, WatchRequest};
use vaultdb_config::MemoryShares;
use vaultdb_kv::{Command, Interest, KeyBounds, KeyEvent, KeySet, ReadError, Refusal, Revision};
use vaultdb_storage::Cleanup;

use crate::common::{key, options, until, within, TestNode};

const WAIT_MAX: Duration = Duration::from_secs(30);
const LARGE_BYTES: usize = 1 << 20;
/// More than a worker keeps in memory.
const LARGE_VALUES: usize = 20;

fn prefix(prefix: &str, start: Option<Revision>) -> WatchRequest {
    WatchRequest::new(KeySet::Range(KeyBounds::prefix(prefix.as_bytes())), start)
}

async fn open(node: &TestNode, request: WatchRequest) -> Watch {
    watch(&node.worker, request, within(5_000)).await.unwrap()
}

fn put(node: &TestNode, keys: &[&str], value_bytes: usize) -> Revision {
    let value = Bytes::from(vec![node.fake.store.revision() as u8; value_bytes]);
    let pairs = keys.iter().map(|name| (key(name), value.clone())).collect();
    node.fake.commit(Command::Set { pairs }).applied.revision
}

fn delete(node: &TestNode, name: &str) -> Revision {
    node.fake.commit(Command::Delete { key: key(name) }).applied.revision
}

fn compact_and_clean(node: &TestNode, revision: Revision) {
    node.fake.commit(Command::Compact { revision });
    assert!(node.fake.store.history().unwrap().clean(revision, Cleanup::Always).unwrap());
}

async fn read_until(watch: &mut Watch, last: Revision) -> WatchEvents {
    let mut all = WatchEvents::new();
    loop {
        let events = timeout(WAIT_MAX, watch.next_until(last)).await.unwrap().unwrap();
        let Some(first) = events.first() else { return all };
        assert!(all.last().is_none_or(|last| last.revision < first.revision), "a revision was split");
        all.extend(events);
    }
}

async fn revisions_until(watch: &mut Watch, last: Revision) -> Vec<Revision> {
    read_until(watch, last).await.iter().map(|event| event.revision).collect()
}

/// What the history has for a request.
fn stored_events(node: &TestNode, request: &WatchRequest) -> Vec<KeyEvent> {
    let (history, mut next, mut all) =
        (node.fake.store.history().unwrap(), request.start.unwrap(), Vec::new());
    let interest = if request.with_before { Interest::EventAndBefore } else { Interest::Event };
    while next <= node.fake.store.revision() {
        let read = history.events(next, |_| interest).unwrap();
        all.extend(read.events);
        next = read.next;
    }
    all.retain(|event| request.keys.contains(event.key.as_bytes()));
    all.retain(|event| if event.after.is_some() { request.sets } else { request.deletes });
    all
}

/// Watchers of all kinds come, go, pause and put events back, while large values push the events out of memory.
#[actix_rt::test]
async fn random_watchers_see_exactly_the_history() {
    const KEYS: [&str; 6] = ["a", "a/1", "a/2", "b", "b/1", "c"];
    let node = TestNode::start(options()).await;
    let mut state = 1_u64;
    let mut below = |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % limit
    };
    let mut watches: Vec<(WatchRequest, Watch, WatchEvents)> = Vec::new();
    for _ in 0..6_000 {
        let (name, current, some) = (KEYS[below(6)], node.fake.store.revision(), below(watches.len().max(1)));
        match (below(100), watches.get_mut(some)) {
            (0..2, _) | (_, None) => {
                let range = KeyBounds { lower: name.into(), upper: Some(KEYS[below(6)].into()) };
                let keys = [KeySet::One(key(name)), KeySet::Range(range), prefix(name, None).keys];
                let (keys, start) =
                    (keys[below(3)].clone(), Some((current + 20).saturating_sub(below(200) as u64)));
                let (with_before, sets, deletes) = (below(9) == 0, below(5) > 0, below(5) > 0);
                let request = WatchRequest { keys, start, with_before, sets, deletes };
                watches.push((request.clone(), open(&node, request).await, Vec::new()));
            }
            (2, _) => drop(watches.swap_remove(some)),
            (3, _) => drop(put(&node, &[name], LARGE_BYTES)),
            (4..25, _) => drop(put(&node, &KEYS[below(6)..], 100)),
            (25..35, _) => drop(delete(&node, name)),
            (35, Some((_, watch, seen))) => seen.extend(read_until(watch, current).await),
            (_, Some((_, watch, seen))) => {
                let progress = watch.progress().unwrap_or(0);
                match watch.next().now_or_never().map(Result::unwrap) {
                    Some(events) if events[0].revision <= progress => panic!("progress {progress} was early"),
                    Some(events) if below(4) == 0 => watch.put_back(events),
                    Some(events) => seen.extend(events),
                    None => yield_now().await,
                }
            }
        }
    }
    for (request, mut watch, mut seen) in watches {
        seen.extend(read_until(&mut watch, node.fake.store.revision()).await);
        let wanted = |event: &KeyEvent| KeyEvent {
            before: event.before.clone().filter(|_| request.with_before),
            ..event.clone()
        };
        assert!(seen.iter().map(|event| wanted(event)).eq(stored_events(&node, &request)), "{request:?}");
    }
}

/// In etcd, a requested progress could arrive before events that it covered (etcd #15220).
#[actix_rt::test]
async fn progress_never_overtakes_events() {
    let node = TestNode::start(options()).await;
    let old = put(&node, &["a"], 1);
    let (mut slow, mut idle) =
        (open(&node, prefix("a", Some(old))).await, open(&node, prefix("b", None)).await);
    let (new, last) = (put(&node, &["a"], 1), put(&node, &["c"], 1));
    assert!(read_until(&mut idle, last).await.is_empty());
    assert_eq!((slow.progress(), idle.progress()), (Some(old - 1), Some(last)));
    assert_eq!(revisions_until(&mut slow, old).await, [old]);
    assert_eq!(slow.progress(), Some(old));
    assert_eq!(revisions_until(&mut slow, last).await, [new]);
    assert_eq!(slow.progress(), Some(last));
}

/// In etcd, slow watchers that shared a stream starved, and lost events without an error (etcd #17529).
#[actix_rt::test]
async fn a_watcher_that_is_not_read_holds_no_events_and_loses_none() {
    // Half of it is for recent events.
    let node = TestNode::start(Options {
        shares: MemoryShares { watch_bytes: 16 << 20, ..MemoryShares::default() },
        ..options()
    })
    .await;
    let (mut slow, mut fast) = (open(&node, prefix("", None)).await, open(&node, prefix("", None)).await);
    assert!(slow.next().now_or_never().is_none());
    let (mut written, mut shared) = (Vec::new(), Vec::new());
    for _ in 0..LARGE_VALUES {
        written.push(put(&node, &["a"], LARGE_BYTES));
        shared.push(Arc::downgrade(&read_until(&mut fast, node.fake.store.revision()).await[0]));
    }
    assert!(shared.iter().filter(|event| event.strong_count() > 0).count() <= 8);
    assert_eq!(watch_stats(&node.worker).catch_up_reads, 0);
    assert_eq!(revisions_until(&mut slow, node.fake.store.revision()).await, written);
    drop((slow, fast));
    assert!(shared.iter().all(|event| event.strong_count() == 0));
}

/// In etcd, a compaction at the revision of a delete dropped that event (etcd #18089).
#[actix_rt::test]
async fn compacting_at_a_delete_keeps_it_for_a_watcher_that_lags() {
    let node = TestNode::start(options()).await;
    put(&node, &["a"], 1);
    let deleted = delete(&node, "a");
    let mut watch = open(&node, prefix("a", Some(deleted))).await;
    compact_and_clean(&node, deleted);
    assert_eq!(revisions_until(&mut watch, deleted).await, [deleted]);
}

/// In etcd, a watch that began at the revision of a compaction missed a delete (etcd #19179).
#[actix_rt::test]
async fn a_watch_from_the_compaction_revision_has_its_delete() {
    let node = TestNode::start(options()).await;
    let (set, deleted, last) = (put(&node, &["a"], 1), delete(&node, "a"), put(&node, &["b"], 1));
    compact_and_clean(&node, deleted);
    let mut watch = open(&node, WatchRequest { with_before: true, ..prefix("a", Some(deleted)) }).await;
    let events = read_until(&mut watch, last).await;
    assert_eq!((events.len(), &events[0].after), (1, &None));
    assert_eq!(events[0].before.as_ref().unwrap().revision, set);
}

/// In etcd, a watch from a future revision could get older events and progress (etcd #20221).
#[actix_rt::test]
async fn a_future_start_yields_nothing_earlier() {
    let node = TestNode::start(options()).await;
    let start = node.fake.store.revision() + 4;
    let (mut future, mut other) =
        (open(&node, prefix("", Some(start))).await, open(&node, prefix("", None)).await);
    // The actor finds its next revision gone, as after a snapshot.
    put(&node, &["a"], 1);
    compact_and_clean(&node, put(&node, &["a"], 1));
    assert!(other.next().await.is_err());
    assert_eq!(future.progress(), None);
    put(&node, &["a"], 1);
    assert_eq!(revisions_until(&mut future, put(&node, &["a"], 1)).await, [start]);
}

/// etcd #22264. The reads take no lock that writes need, so their number is all that they cost.
#[actix_rt::test]
async fn resuming_watchers_share_their_reads_beside_writes() {
    const WATCHERS: u64 = 1_000;
    let node = &TestNode::start(options()).await;
    let name = |number| format!("{:03}/", number % WATCHERS);
    let written: &Vec<_> = &(0..3 * WATCHERS).map(|number| put(node, &[&name(number)], 1)).collect();
    let resume = |number| async move {
        let first = written[number as usize];
        let mut watch = open(node, prefix(&name(number), Some(first))).await;
        let seen = revisions_until(&mut watch, *written.last().unwrap()).await;
        assert_eq!(seen, [first, first + WATCHERS, first + 2 * WATCHERS]);
    };
    let write = async {
        loop {
            node.write("other").await;
        }
    };
    tokio::select! {
        _ = join_all((0..WATCHERS).map(resume)) => {}
        () = write => {}
    }
    let reads = watch_stats(&node.worker).catch_up_reads;
    assert!(reads < WATCHERS / 10, "{reads} reads");
}

#[actix_rt::test]
async fn a_compaction_ends_only_the_watches_that_lack_its_events() {
    let node = TestNode::start(options()).await;
    let first = put(&node, &["a"], 1);
    let (mut behind, mut idle) =
        (open(&node, prefix("a", Some(first))).await, open(&node, prefix("b", None)).await);
    let mut busy = open(&node, prefix("a", None)).await;
    let oldest = (0..LARGE_VALUES).map(|_| put(&node, &["a"], LARGE_BYTES)).max().unwrap();
    read_until(&mut busy, oldest).await;
    let compacted = Some(ReadError::from(Refusal::Compacted { oldest }));
    node.fake.commit(Command::Compact { revision: oldest });
    let before_cleanup = watch(&node.worker, prefix("a", Some(oldest - 1)), within(5_000)).await;
    assert_eq!(before_cleanup.err(), compacted);
    compact_and_clean(&node, oldest);
    assert_eq!(behind.next().await.err(), compacted);
    let last = put(&node, &["b"], 1);
    assert_eq!(revisions_until(&mut idle, last).await, [last]);
}

#[actix_rt::test]
async fn watches_survive_a_restart_of_their_actor() {
    let node = TestNode::start(options()).await;
    let first = put(&node, &["a"], 1);
    let mut watch = open(&node, prefix("a", Some(first))).await;
    node.inject("watch", ActorFault::Panic).await;
    until("it is restarted", || async {
        put(&node, &["a"], 1);
        node.restarts("watch").await > 0
    })
    .await;
    let last = put(&node, &["a"], 1);
    assert_eq!(revisions_until(&mut watch, last).await, Vec::from_iter(first..=last));
}

#[actix_rt::test]
async fn watchers_are_limited_and_share_one_encoding() {
    let node = TestNode::start(Options {
        shares: MemoryShares { watchers: 2, ..MemoryShares::default() },
        ..options()
    })
    .await;
    let (mut one, mut other) = (open(&node, prefix("", None)).await, open(&node, prefix("a", None)).await);
    assert_eq!(watch(&node.worker, prefix("", None), within(5_000)).await.err(), Some(ReadError::Overloaded));
    put(&node, &["a"], 1);
    one.next().await.unwrap()[0].encoded(false, |_, _| "first".into());
    assert_eq!(other.next().await.unwrap()[0].encoded(false, |_, _| "second".into()), "first");
    drop(one);
    open(&node, prefix("", None)).await;
}

#[actix_rt::test]
async fn a_crowd_is_woken_for_every_event_also_while_it_shrinks() {
    let node = TestNode::start(options()).await;
    let mut crowd = join_all((0..60).map(|_| open(&node, prefix("a", None)))).await;
    while crowd.len() > 20 {
        // Each watch has a task of its own, so only its own waker resumes it.
        let wait = |mut watch: Watch| actix_rt::spawn(async move { (watch.next().await.unwrap(), watch) });
        let mut waiting = Vec::from_iter(crowd.drain(..).map(wait));
        yield_now().await;
        let revision = put(&node, &["a"], 1);
        yield_now().await;
        waiting.pop().unwrap().abort();
        for woken in timeout(WAIT_MAX, join_all(waiting)).await.unwrap() {
            let (events, watch) = woken.unwrap();
            assert!(events.iter().map(|event| event.revision).eq([revision]));
            crowd.push(watch);
        }
    }
}
