//! Reads and listings are as fresh as requested, and concurrent reads share requests to the leader.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use futures::future::join_all;
use tokio::sync::Semaphore;
use vaultdb_actors::{ActorFault, Listing, LogId, Options, ScanFrom};
use vaultdb_config::MemoryShares;
use vaultdb_kv::{Consistency, Freshness, Key, ListQuery, Page, PageRequest, ReadError};

use crate::common::{key, options, until, within, TestNode};

const LINEARIZABLE: Freshness =
    Freshness { consistency: Consistency::Linearizable, max_staleness: None, min_revision: None };

/// Keys are read from memory or from the disk, at each consistency level, and every read ends by its deadline.
#[actix::test]
async fn reads_are_as_fresh_as_requested() {
    let node = TestNode::start(options()).await;
    let worker = &node.worker;
    node.write("k").await;
    for needs_disk in [false, true] {
        node.fake.set(|fake| fake.needs_disk = needs_disk);
        for consistency in [Consistency::Stale, Consistency::Linearizable] {
            let read = worker.read(key("k"), consistency.into(), within(5_000)).await.unwrap();
            assert_eq!((read.found.unwrap().revision, read.revision), (2, 2));
            assert_eq!(worker.read(key("x"), consistency.into(), within(5_000)).await.unwrap().found, None);
        }
    }
    node.fake.set(|fake| fake.reads_hang = true);
    assert!(worker.read(key("k"), LINEARIZABLE, within(30)).await.is_err());
    assert!(worker.read(key("k"), Consistency::Stale.into(), within(5_000)).await.is_ok());
}

/// Starts this many reads; the cell counts those that were answered.
fn start_reads(node: &TestNode, count: usize, level: Consistency) -> Rc<Cell<usize>> {
    let answered = Rc::new(Cell::new(0));
    let reads = (0..count).map(|_| {
        let (worker, answered) = (node.worker.clone(), answered.clone());
        async move {
            let read = worker.read(key("k"), level.into(), within(20_000)).await.unwrap();
            assert_eq!(read.found.unwrap().revision, 2);
            answered.set(answered.get() + 1);
        }
    });
    // In one task, so that a probe of the store actor cannot divide them into two batches.
    actix_rt::spawn(join_all(reads));
    answered
}

/// Concurrent reads share a request, and no read is answered by a request that was sent before the read arrived.
#[actix::test]
async fn concurrent_reads_share_requests() {
    let node = TestNode::start(options()).await;
    node.write("k").await;
    for level in [Consistency::Linearizable, Consistency::Lease] {
        node.fake.read_requests.store(0, SeqCst);
        node.fake.read_permits.forget_permits(Semaphore::MAX_PERMITS);
        let requests = || node.fake.read_requests.load(SeqCst);

        let first = start_reads(&node, 100, level);
        until("one request for the first reads", || async { requests() == 1 }).await;
        let second = start_reads(&node, 50, level);
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }

        node.fake.read_permits.add_permits(1);
        until("the first reads are answered", || async { first.get() == 100 }).await;
        until("a request for the later reads", || async { requests() == 2 }).await;
        assert_eq!(second.get(), 0, "answered by an earlier request");
        node.fake.read_permits.add_permits(Semaphore::MAX_PERMITS / 2);
        until("all are answered", || async { second.get() == 50 }).await;
        assert_eq!(requests(), 2);
        node.fake.read_permits.add_permits(Semaphore::MAX_PERMITS / 4);
    }
}

/// A caller that goes away leaves no waiting read behind.
#[actix::test]
async fn abandoned_reads_end() {
    let node = TestNode::start(options()).await;
    node.fake.hold_reads();
    let freshness = Freshness { min_revision: Some(99), ..LINEARIZABLE };
    let deadline = within(60_000);
    let callers = async {
        futures::join!(
            node.worker.read(key("k"), freshness, deadline),
            node.worker.scan(ScanFrom::Now(freshness), two_keys(None), deadline),
            node.worker.commit_status(LogId::default(), freshness, deadline),
        )
    };
    tokio::select! {
        _ = callers => panic!("answered before the revision"),
        () = until("all wait", || async { node.fake.waiting_reads() == 3 }) => {}
    }
    until("none is left", || async { node.fake.waiting_reads() == 0 }).await;
}

#[actix::test]
async fn sharing_can_be_disabled() {
    let node = TestNode::start(Options { share_reads: false, ..options() }).await;
    node.write("k").await;
    node.fake.read_requests.store(0, SeqCst);
    let answered = start_reads(&node, 20, Consistency::Linearizable);
    until("all are answered", || async { answered.get() == 20 }).await;
    assert_eq!(node.fake.read_requests.load(SeqCst), 20);
}

fn two_keys(after: Option<Key>) -> PageRequest {
    let query = ListQuery { keys_only: true, ..ListQuery::default() };
    PageRequest { query, after, items_max: 2, bytes_max: 1 << 20, encode: |item, out| out.extend(item.key) }
}

async fn scan(node: &TestNode, from: ScanFrom, after: Option<Key>) -> Result<(Listing, Page), ReadError> {
    node.worker.scan(from, two_keys(after), within(20_000)).await
}

#[actix::test]
async fn a_listing_behind_other_reads_reports_the_missing_leader() {
    let node = TestNode::start(options()).await;
    node.fake.hold_reads();
    start_reads(&node, 1, Consistency::Linearizable);
    let scanned = node.worker.scan(ScanFrom::Now(LINEARIZABLE), two_keys(None), within(1_000)).await;
    assert_eq!(scanned.err(), Some(ReadError::NoLeader));
}

/// All pages show the state of the first one, whatever is written in between, even if the store actor is restarted.
#[actix::test]
async fn pages_show_one_state() {
    let node = TestNode::start(options()).await;
    for name in ["a", "c", "e"] {
        node.write(name).await;
    }
    let (listing, first) = scan(&node, ScanFrom::Now(LINEARIZABLE), None).await.unwrap();
    assert_eq!((&first.body[..], first.next.clone()), (&b"ac"[..], Some(key("c"))));
    assert_eq!((listing.revision(), listing.consistency()), (4, Consistency::Linearizable));
    node.write("d").await;
    node.inject("store", ActorFault::Panic).await;
    let id = node.worker.listings().keep(listing, Instant::now());
    let listing = node.worker.listings().resume(id, Instant::now()).unwrap();
    let (_, second) = scan(&node, ScanFrom::Listing(listing), first.next).await.unwrap();
    assert_eq!((&second.body[..], second.next), (&b"e"[..], None));
    let (_, new) = scan(&node, ScanFrom::Now(LINEARIZABLE), Some(key("c"))).await.unwrap();
    assert_eq!(&new.body[..], b"de");
}

/// Only the first page of a linearizable listing needs the leader.
#[actix::test]
async fn listings_are_as_fresh_as_requested() {
    let node = TestNode::start(options()).await;
    node.write("a").await;
    let (listing, _) = scan(&node, ScanFrom::Now(LINEARIZABLE), None).await.unwrap();
    node.fake.set(|fake| fake.reads_hang = true);
    let failed = node.worker.scan(ScanFrom::Now(LINEARIZABLE), two_keys(None), within(2_000)).await;
    assert_eq!(failed.map(|_| ()), Err(ReadError::NoLeader));
    scan(&node, ScanFrom::Listing(listing), None).await.unwrap();
    let stale = ScanFrom::Now(Consistency::Stale.into());
    let (listing, _) = scan(&node, stale.clone(), None).await.unwrap();
    assert_eq!(listing.consistency(), Consistency::Stale);
    node.fake.set(|fake| fake.store_fails = true);
    assert!(matches!(scan(&node, stale, None).await, Err(ReadError::Store { .. })));
}

/// Only a few pages are read at once, and reads of single keys do not wait for them.
#[actix::test]
async fn listings_do_not_delay_reads() {
    let node = TestNode::start(Options {
        shares: MemoryShares { scans: 2, disk_reads: 2, ..MemoryShares::default() },
        ..options()
    })
    .await;
    node.write("a").await;
    node.fake.set(|fake| (fake.pages_hang, fake.needs_disk) = (true, true));
    let scans = join_all((0..10).map(|_| scan(&node, ScanFrom::Now(Consistency::Stale.into()), None)));
    let read = async {
        until("pages are read", || async { node.fake.pages.load(SeqCst) == 2 }).await;
        let read = node.worker.read(key("a"), LINEARIZABLE, within(5_000)).await;
        let pages = node.fake.pages.load(SeqCst);
        node.fake.set(|fake| fake.pages_hang = false);
        (read, pages)
    };
    let (scans, (read, pages)) = futures::join!(scans, read);
    assert_eq!((read.map(|read| read.revision), pages), (Ok(2), 2));
    assert!(scans.into_iter().all(|scan| scan.unwrap().1.items == 1));
}

#[actix::test]
async fn listings_end_when_the_node_stops() {
    let node = TestNode::start(options()).await;
    let (listing, _) = scan(&node, ScanFrom::Now(LINEARIZABLE), None).await.unwrap();
    let id = node.worker.listings().keep(listing, Instant::now());
    node.system.shutdown().await;
    assert!(node.worker.listings().resume(id, Instant::now()).is_none());
}
