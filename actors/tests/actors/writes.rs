//! Writes are sent in batches, wait for a leader, and their callers learn whether they may have been applied.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use vaultdb_actors::{NodeInfo, Options, ProposeError, System};
use vaultdb_config::MemoryShares;
use vaultdb_kv::{ApplyResult, Command, Health, LeaseChoice, LeaseId, LeaseTerms, Ttl, Write, WriteError};

use crate::common::{key, options, set, until, within, Reaction, SentBatch, TestNode, WAIT_MAX};

/// A deadline that no test reaches.
const HOUR_MS: u64 = 3_600_000;

fn unknown() -> Reaction {
    Reaction::Refuse(ProposeError::Unknown { reason: "lost".into() })
}

fn is_unknown<T>(result: &Result<T, WriteError>) -> bool {
    matches!(result, Err(WriteError::Unknown { .. }))
}

#[actix::test]
async fn a_write_is_committed_once() {
    let node = TestNode::start(options()).await;
    let written = node.write("k").await;
    let deleted = node.worker.submit(Command::Delete { key: key("k") }, within(5_000)).await.unwrap();
    assert_eq!((written.applied.revision, deleted.applied.revision), (2, 3));
    assert_eq!(deleted.applied.result, ApplyResult::Deleted { existed: true });
    assert_eq!(node.fake.commands_sent(), 2);
    let status = node.worker.status().await;
    assert_eq!(status.replication_totals.committed, 2);
    let status = status.replication.unwrap_or_default();
    assert_eq!((status.pending, status.pending_bytes), (0, 0));
}

/// Writes that arrive while a batch is sent form the next batches, up to the largest size.
#[actix::test]
async fn concurrent_writes_share_batches() {
    const WRITES: usize = 1_200;
    let node = TestNode::start(options()).await;
    node.fake.hold_batches();
    let writes = join_all((0..WRITES).map(|i| {
        let worker = node.worker.clone();
        async move { worker.submit(set(&format!("k{i}")), within(5_000)).await }
    }));
    let release = async {
        until("all are queued", || async { node.pending_writes().await == WRITES as u64 }).await;
        node.fake.batch_permits.add_permits(100);
    };
    let (results, ()) = futures::join!(writes, release);
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(node.fake.commands_sent(), WRITES);
    let sizes: Vec<usize> = node.fake.batches.lock().unwrap().iter().map(|batch| batch.commands).collect();
    assert!(sizes.iter().all(|size| *size <= 512), "{sizes:?}");
    // The first batch may hold only the writes that arrived first.
    assert!(sizes.len() <= 4, "{sizes:?}");
}

/// A first write shows that the leader is far away. Then each write is sent although none is answered, and all keep their order,
/// also if that leader refuses them. One batch at a time would let the later writes expire.
#[actix::test]
async fn batches_overlap_and_stay_in_order() {
    const WRITES: usize = 48;
    for reaction in [Reaction::Commit, Reaction::Refuse(ProposeError::NotLeader)] {
        let node = TestNode::start(options()).await;
        node.fake.lead(Some(1));
        node.fake.hold_batches();
        let round_trip = async {
            until("the first write is sent", || async { node.fake.batches_sent() == 1 }).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
            node.fake.batch_permits.add_permits(1);
        };
        futures::join!(node.write("first"), round_trip);
        node.fake.react(Some(1), reaction);
        let (deadline, mut writes) = (within(10_000), Vec::new());
        for i in 0..WRITES {
            let worker = node.worker.clone();
            writes.push(actix_rt::spawn(async move { worker.submit(set("k"), deadline).await }));
            until("it is sent", || async { node.fake.batches_sent() == i + 2 }).await;
        }
        node.fake.lead(Some(2));
        node.fake.batch_permits.add_permits(1_000);
        let written = join_all(writes).await.into_iter().map(|write| write.unwrap().unwrap());
        let revisions: Vec<_> = written.map(|written| written.applied.revision).collect();
        assert_eq!(revisions, Vec::from_iter(3..3 + WRITES as u64));
    }
}

#[actix::test]
async fn a_follower_forwards_to_the_leader() {
    let node = TestNode::start(options()).await;
    node.fake.lead(Some(7));
    node.write("k").await;
    assert_eq!(*node.fake.batches.lock().unwrap(), [SentBatch { leader: Some(7), commands: 1 }]);
}

/// A definitely refused write is sent again, to the same leader or the next one.
#[actix::test]
async fn refused_writes_are_repeated() {
    let node = TestNode::start(options()).await;
    let unreachable = ProposeError::Unreachable { reason: "connection refused".into() };
    node.fake.lead(Some(1));
    node.fake.react(Some(1), Reaction::Refuse(unreachable));
    node.fake.react(Some(2), Reaction::Refuse(ProposeError::NotLeader));
    let elections = async {
        until("sent to the first leader twice", || async { node.fake.batches_sent() > 1 }).await;
        node.fake.lead(None);
        node.fake.lead(Some(2));
        until("sent to the second leader", || async {
            node.fake.batches.lock().unwrap().iter().any(|batch| batch.leader == Some(2))
        })
        .await;
        node.fake.lead(Some(0));
    };
    let (written, ()) = futures::join!(node.write("k"), elections);
    assert_eq!(written.applied.revision, 2);
}

#[actix::test]
async fn a_write_waits_for_a_leader() {
    let node = TestNode::start(options()).await;
    node.fake.lead(None);
    let election = async {
        until("the write waits", || async { node.pending_writes().await == 1 }).await;
        assert_eq!(node.fake.batches_sent(), 0);
        node.fake.lead(Some(0));
    };
    futures::join!(node.write("k"), election);
}

#[actix::test]
async fn an_unknown_write_is_never_repeated() {
    let node = TestNode::start(options()).await;
    node.fake.react(None, unknown());
    let write = timeout(WAIT_MAX, node.worker.submit(set("k"), within(HOUR_MS)));
    assert!(is_unknown(&write.await.expect("the answer does not wait for the deadline")));
    node.fake.react(None, Reaction::Commit);
    node.fake.lead(Some(0));
    node.write("other").await;
    assert_eq!(node.fake.commands_sent(), 2);
}

/// The etcd port turns the error into a timeout only if the deadline has passed.
#[actix::test]
async fn a_write_that_its_leader_keeps_refusing_does_not_fail_before_its_deadline() {
    let node = TestNode::start(options()).await;
    node.fake.react(None, Reaction::Refuse(ProposeError::NotLeader));
    let deadline = within(1_000);
    assert!(node.worker.submit(set("a"), deadline).await.is_err());
    assert!(within(0) >= deadline);
}

/// At the deadline, a write is reported as not applied if there was no leader, or every attempt was refused.
#[actix::test]
async fn expired_writes_that_were_not_accepted_are_not_applied() {
    let node = TestNode::start(options()).await;
    node.fake.lead(None);
    assert_eq!(node.worker.submit(set("a"), within(50)).await, Err(WriteError::NoLeader));
    node.fake.react(None, Reaction::Refuse(ProposeError::NotLeader));
    node.fake.lead(Some(0));
    // A deadline during an attempt gives an unknown outcome, and one before the first attempt gives `Overloaded`.
    until("a write expires after a refusal", || async {
        match node.worker.submit(set("b"), within(50)).await {
            Err(WriteError::NoLeader) => true,
            Err(WriteError::Unknown { .. } | WriteError::Overloaded) => false,
            other => panic!("{other:?}"),
        }
    })
    .await;
    node.fake.react(None, Reaction::Commit);
    node.write("c").await;
    assert_eq!(node.worker.revision(), 2, "the first two were never applied");
    until("nothing is pending", || async {
        node.worker.status().await.replication.unwrap_or_default().pending_bytes == 0
    })
    .await;
}

/// A write that expires after it was sent ends as unknown before its batch ends, and does not affect the rest of its batch.
#[actix::test]
async fn a_deadline_fails_one_write_and_not_its_batch() {
    let node = TestNode::start(options()).await;
    node.fake.hold_batches();
    // The batch is released only after the first answer. If that waited for the batch, the second write would expire, too.
    let short = async {
        let answer = node.worker.submit(set("a"), within(60)).await;
        node.fake.batch_permits.add_permits(10);
        answer
    };
    let (short, long) = futures::join!(short, node.worker.submit(set("b"), within(5_000)));
    assert!(is_unknown(&short), "{short:?}");
    long.unwrap();
}

/// Later writes reach the leader's log although a batch has no quorum.
#[actix::test]
async fn a_stalled_batch_does_not_block_the_next_one() {
    let node = TestNode::start(options()).await;
    node.fake.react(None, Reaction::Hang);
    let stalled = node.worker.submit(set("a"), within(HOUR_MS));
    let next = async {
        until("the first batch is sent", || async { node.fake.batches_sent() == 1 }).await;
        node.fake.react(None, Reaction::Commit);
        node.write("b").await;
    };
    tokio::select! {
        () = next => {}
        ended = stalled => panic!("the stalled write ended first: {ended:?}"),
    }
}

#[actix::test]
async fn pending_writes_are_limited_in_number_and_bytes() {
    for limited in [
        Options { pending_commands_max: 2, ..options() },
        Options { shares: MemoryShares { pending_bytes: 300, ..MemoryShares::default() }, ..options() },
    ] {
        let node = TestNode::start(limited).await;
        node.fake.hold_batches();
        let accepted = join_all((0..2).map(|_| node.worker.submit(set("k"), within(5_000))));
        let refused = async {
            until("two are pending", || async { node.pending_writes().await == 2 }).await;
            let refused = node.worker.submit(set("k"), within(5_000)).await;
            node.fake.batch_permits.add_permits(10);
            refused
        };
        let (accepted, refused) = futures::join!(accepted, refused);
        assert!(accepted.iter().all(Result::is_ok));
        assert_eq!(refused, Err(WriteError::Overloaded));
        assert_eq!(node.worker.revision(), 3);
    }
}

#[actix::test]
async fn health_warns_before_the_limit_of_leases() {
    let node = TestNode::start(Options {
        shares: MemoryShares { leases: 4, ..MemoryShares::default() },
        ..options()
    })
    .await;
    let ids = [(); 3].map(|()| LeaseId::random());
    for id in ids {
        let grant = Write::GrantLease(LeaseTerms { id, ttl: Ttl::MIN, owner: None });
        node.worker.submit(grant.into(), within(5_000)).await.unwrap();
    }
    node.until_health("leases", Health::Degraded).await;
    assert!(node.health("leases").await.1.contains("limit of 4 leases"));
    node.worker.submit(Command::RevokeLease { id: ids[0] }, within(5_000)).await.unwrap();
    node.until_health("leases", Health::Healthy).await;
}

#[actix::test]
async fn leases_beyond_the_memory_budget_reach_no_log() {
    let node = TestNode::start(Options {
        shares: MemoryShares { leases: 1, ..MemoryShares::default() },
        ..options()
    })
    .await;
    let [first, second] = [(); 2].map(|()| LeaseTerms { id: LeaseId::random(), ttl: Ttl::MIN, owner: None });
    let submit = |write: Write| node.worker.submit(write.into(), within(5_000));
    let leased = |lease| Write::SetLeased { pairs: vec![(key("k"), "v".into())], lease };
    submit(Write::GrantLease(first.clone())).await.unwrap();
    for write in [Write::GrantLease(second.clone()), leased(LeaseChoice::New(second.clone()))] {
        let Err(WriteError::Refused { reason }) = submit(write).await else { panic!("not refused") };
        assert!(reason.contains("limit of 1 leases") && reason.contains("memory_bytes_max"), "{reason}");
    }
    assert_eq!(node.fake.commands_sent(), 1);
    let of_source = Command::follow(
        0,
        vaultdb_kv::follow::FollowStep::SetLeases(vec![(LeaseId::random(), Some(Ttl::MIN))]),
    );
    node.worker.submit(of_source, within(5_000)).await.expect("the limit is only for clients");
    submit(leased(LeaseChoice::Existing(first.id))).await.unwrap();
    node.worker.submit(Command::RevokeLease { id: first.id }, within(5_000)).await.unwrap();
    submit(Write::GrantLease(second)).await.unwrap();
}

#[actix::test]
async fn an_abandoned_write_is_not_sent() {
    let node = TestNode::start(options()).await;
    node.fake.lead(None);
    let write = node.worker.submit(set("k"), within(5_000));
    assert!(timeout(Duration::from_millis(20), write).await.is_err());
    node.fake.lead(Some(0));
    node.write("other").await;
    assert_eq!(node.fake.commands_sent(), 1);
}

/// Before consensus has started, and after shutdown began, writes are refused. Shutdown waits for pending ones.
#[actix::test]
async fn writes_are_refused_while_starting_and_stopping() {
    let info = NodeInfo { name: "n".into(), haddr: "h:1".into(), raddr: "r:1".into(), version: "test" };
    let system = System::start(info, options());
    let worker = system.handle().worker();
    assert_eq!(worker.submit(set("k"), within(5_000)).await, Err(WriteError::Unavailable));
    assert_eq!(worker.leadership().leader, None);

    let node = TestNode::start(options()).await;
    node.fake.hold_batches();
    let stop = async {
        until("the write is sent", || async { node.fake.batches_sent() == 1 }).await;
        let release = async {
            tokio::time::sleep(Duration::from_millis(30)).await;
            node.fake.batch_permits.add_permits(1);
        };
        futures::join!(node.system.shutdown(), release);
        node.worker.submit(set("late"), within(5_000)).await
    };
    let (_, late) = futures::join!(node.write("k"), stop);
    assert_eq!(late, Err(WriteError::Unavailable));
}

/// Writes that are answered early get their position in the log, do not count as committed, never share a batch with
/// other writes, and fail like them.
#[actix::test]
async fn early_acknowledged_writes_have_their_own_batches() {
    let node = TestNode::start(options()).await;
    let id = node.worker.accept(set("a"), within(5_000)).await.unwrap();
    assert_eq!(id.index, 1);
    node.fake.hold_batches();
    let writes = join_all((0..8).map(|i| {
        let worker = node.worker.clone();
        async move {
            match i % 2 {
                0 => worker.accept(set("early"), within(5_000)).await.map(drop),
                _ => worker.submit(set("full"), within(5_000)).await.map(drop),
            }
        }
    }));
    let release = async {
        until("all are pending", || async { node.pending_writes().await == 8 }).await;
        node.fake.batch_permits.add_permits(100);
    };
    let (results, ()) = futures::join!(writes, release);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let status = node.worker.status().await;
    assert_eq!(status.replication_totals.committed, 4);
    let status = status.replication.unwrap_or_default();
    assert_eq!((status.pending, status.pending_bytes), (0, 0));

    node.fake.react(None, Reaction::Refuse(ProposeError::Overloaded));
    assert_eq!(node.worker.accept(set("a"), within(5_000)).await, Err(WriteError::Overloaded));
    node.fake.react(None, unknown());
    assert!(is_unknown(&node.worker.accept(set("a"), within(5_000)).await));
    node.fake.lead(None);
    assert_eq!(node.worker.accept(set("a"), within(50)).await, Err(WriteError::NoLeader));
}
