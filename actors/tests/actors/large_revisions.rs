//! Watches of revisions whose events do not fit into the memory of a worker.

use std::sync::Arc;

use vaultdb_actors::{watch, watch_stats, Options, Watch, WatchRequest};
use vaultdb_config::MemoryShares;
use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::{Command, KeyBounds, KeySet, Revision, Write};
use vaultdb_storage::Cleanup;

use crate::common::{key, options, within, TestNode};

const WATCH_BYTES_MAX: usize = 64 << 10;
const KEYS: usize = 1_000;

fn name(number: usize) -> String {
    format!("a/{number:04}")
}

fn prefix(prefix: &str) -> KeySet {
    KeySet::Range(KeyBounds::prefix(prefix.as_bytes()))
}

async fn filled_node() -> TestNode {
    let node = TestNode::start(Options {
        shares: MemoryShares { watch_bytes: WATCH_BYTES_MAX, ..MemoryShares::default() },
        ..options()
    })
    .await;
    for first in (0..KEYS).step_by(100) {
        let pairs = (first..first + 100).map(|number| (key(&name(number)), "old".into())).collect();
        node.fake.commit(Command::Set { pairs });
    }
    node
}

/// Deletes all keys, and then sets the key "a" in the same revision.
fn delete_all(node: &TestNode) -> Revision {
    let success = vec![Operation::delete(prefix("a/")), Operation::set(key("a"), "new".into())];
    node.fake.commit(Command::from(Write::Txn(Txn { success, ..Txn::default() }.into()))).applied.revision
}

async fn open(node: &TestNode, request: WatchRequest) -> Watch {
    watch(&node.worker, request, within(5_000)).await.unwrap()
}

/// The keys of the next revision. Each part is put back once.
async fn next_revision(watch: &mut Watch) -> Vec<String> {
    let (mut keys, mut shared) = (Vec::new(), Vec::new());
    loop {
        let first_try = watch.next().await.unwrap();
        watch.put_back(first_try);
        let part = watch.next().await.unwrap();
        keys.extend(part.iter().map(|event| String::from_utf8(event.key.as_bytes().into()).unwrap()));
        shared.extend(part.iter().map(Arc::downgrade));
        let in_memory: usize = shared.iter().filter_map(|event| Some(event.upgrade()?.bytes())).sum();
        assert!(in_memory <= WATCH_BYTES_MAX / 2, "{in_memory} bytes");
        let last = part.last().unwrap();
        if !last.is_continued() {
            assert!(watch.progress() >= Some(last.revision));
            return keys;
        }
        assert_eq!(watch.progress(), None, "a client would take the part for the whole");
    }
}

#[actix_rt::test]
async fn each_watcher_gets_its_own_events_of_a_large_revision() {
    let node = filled_node().await;
    let all = WatchRequest::new(prefix("a"), Some(node.fake.store.revision() + 1));
    let names = |numbers: std::ops::Range<usize>| Vec::from_iter(numbers.map(name));
    let cases = [
        (WatchRequest { with_before: true, ..all.clone() }, [names(0..KEYS), vec!["a".into()]].concat()),
        (WatchRequest { sets: false, ..all.clone() }, names(0..KEYS)),
        (WatchRequest { deletes: false, ..all.clone() }, vec!["a".into()]),
        (WatchRequest { keys: prefix("a/03"), ..all.clone() }, names(300..400)),
        (WatchRequest { keys: KeySet::One(key(&name(7))), ..all }, names(7..8)),
    ];
    let mut live = Vec::new();
    for (request, _) in &cases {
        live.push(open(&node, request.clone()).await);
    }
    delete_all(&node);
    let together = futures::future::join_all(live.iter_mut().map(next_revision)).await;
    for ((request, expected), seen) in cases.iter().zip(together) {
        assert!(seen == *expected, "{request:?}");
        assert!(
            next_revision(&mut open(&node, request.clone()).await).await == *expected,
            "late: {request:?}"
        );
    }
    let later = node.fake.commit(Command::Delete { key: key("a") }).applied.revision;
    assert_eq!(live[0].next().await.unwrap()[0].revision, later);
}

#[actix_rt::test]
async fn watchers_of_other_keys_pass_a_large_revision_without_a_read_of_their_own() {
    let node = filled_node().await;
    let _unread = open(&node, WatchRequest::new(prefix("a"), None)).await;
    let mut other = open(&node, WatchRequest::new(prefix("b"), None)).await;
    let large = delete_all(&node);
    assert!(other.next_until(large).await.unwrap().is_empty());
    node.write("b").await;
    assert_eq!(next_revision(&mut other).await, ["b"]);
    assert_eq!(watch_stats(&node.worker).catch_up_reads, 0);
}

#[actix_rt::test]
async fn a_revision_that_is_being_read_in_parts_outlasts_a_compaction() {
    let node = filled_node().await;
    let mut watch = open(&node, WatchRequest::new(prefix("a/"), None)).await;
    delete_all(&node);
    let first = watch.next().await.unwrap().len();
    assert_eq!(watch.measure_parts(|_| 1).await.unwrap(), (KEYS - first) as u64);
    node.write("b").await;
    let revision = node.fake.store.revision();
    node.fake.commit(Command::Compact { revision });
    let clean = || node.fake.store.history().unwrap().clean(revision, Cleanup::Always).unwrap();
    assert!(!clean());
    assert_eq!(next_revision(&mut watch).await.len(), KEYS - first);
    assert!(watch.next_until(revision).await.unwrap().is_empty());
    assert!(clean());
}

#[actix_rt::test]
async fn encoded_copies_count_towards_the_memory_for_events() {
    let node = filled_node().await;
    let (mut watch, mut shared) = (open(&node, WatchRequest::new(prefix("b"), None)).await, Vec::new());
    for _ in 0..20 {
        node.write("b").await;
        let event = watch.next().await.unwrap().remove(0);
        event.encoded(false, |_, _| vec![0; WATCH_BYTES_MAX / 8].into());
        shared.push(Arc::downgrade(&event));
    }
    assert!(shared.iter().filter(|event| event.strong_count() > 0).count() <= 4);
}
