//! Which requests wait for the source, and which must not.

use std::time::Duration;

use futures::future::{join_all, LocalBoxFuture};
use futures::FutureExt;
use vaultdb_actors::{
    compact, follow, liveness, read_history, readiness, transact, users, watch, LagCheck, ScanFrom,
    TxnOptions, WatchRequest, WorkerHandle,
};
use vaultdb_kv::transaction::Txn;
use vaultdb_kv::{
    Consistency, Freshness, KeySet, ListQuery, PageRequest, ReadError, Refusal, Revision, TxnError,
    WriteError,
};

use super::standby::{unreachable, Standby, URL};
use crate::common::{key, set, within};

type Read<'a> = LocalBoxFuture<'a, Result<Revision, ReadError>>;

/// One of each kind. They return the revision that they saw.
fn reads(worker: &WorkerHandle, freshness: Freshness, timeout_ms: u64) -> Vec<Read<'_>> {
    let (deadline, query) = (within(timeout_ms), ListQuery::default());
    let page = PageRequest { query, after: None, items_max: 1, bytes_max: 100, encode: |_, _| {} };
    let txn = transact(worker, Txn::default(), TxnOptions { freshness, ..TxnOptions::default() }, deadline);
    let mut reads = vec![
        worker.read(key("a"), freshness, deadline).map(|read| Ok(read?.revision)).boxed_local(),
        worker
            .scan(ScanFrom::Now(freshness), page, deadline)
            .map(|read| Ok(read?.0.revision()))
            .boxed_local(),
        worker.read_barrier(freshness, deadline).boxed_local(),
        read_history(worker, freshness, deadline, |history| Ok(history.span().current)).boxed_local(),
        txn.map(|read| match read {
            Ok(done) => Ok(done.revision),
            Err(TxnError::Read(error)) => Err(error),
            Err(other) => panic!("{other}"),
        })
        .boxed_local(),
    ];
    if freshness.consistency != Consistency::Stale {
        let from_now = watch(worker, WatchRequest::new(KeySet::One(key("a")), None), deadline);
        reads.push(from_now.map(|watch| Ok(watch?.created_at())).boxed_local());
    }
    reads
}

async fn assert_all(reads: Vec<Read<'_>>, is_expected: impl Fn(&Result<Revision, ReadError>) -> bool) {
    let results = join_all(reads).await;
    assert!(results.iter().all(is_expected), "{results:#?}");
}

async fn assert_node_serves(worker: &WorkerHandle) {
    let checks = [liveness(worker, within(5_000)).await, readiness(worker, within(5_000)).await].concat();
    assert!(checks.iter().all(|check| check.ok), "{checks:?}");
    users::read(worker, within(5_000)).await.unwrap();
    let mut lag = LagCheck::default();
    assert_eq!([lag.run(worker).await, lag.run(worker).await], [Ok(()), Ok(())]);
}

fn not_older_than(max_staleness: Duration) -> Freshness {
    Freshness { max_staleness: Some(max_staleness), ..Consistency::Stale.into() }
}

#[actix_rt::test]
async fn a_strong_read_sees_all_that_the_source_had_acknowledged() {
    let standby = Standby::following().await;
    let worker = &standby.node.worker;
    for freshness in
        [Consistency::Linearizable.into(), Consistency::Lease.into(), not_older_than(Duration::ZERO)]
    {
        standby.source.set(|behavior| behavior.watches_hang = true);
        let revision = standby.source.put("a", "new");
        assert_all(reads(worker, Consistency::Stale.into(), 5_000), |read| *read == Ok(revision - 1)).await;
        assert_all(reads(worker, freshness, 100), |read| {
            matches!(read, Err(ReadError::SourceUnavailable { .. }))
        })
        .await;
        let release = async {
            standby.until_status("it lags", |status| status.lag_revisions == Some(1)).await;
            standby.source.set(|behavior| behavior.watches_hang = false);
        };
        futures::join!(assert_all(reads(worker, freshness, 10_000), |read| *read == Ok(revision)), release);
    }
}

#[actix_rt::test]
async fn without_the_source_only_strong_reads_of_keys_fail() {
    let standby = Standby::following().await;
    let worker = &standby.node.worker;
    worker.read_barrier(Freshness::default(), within(5_000)).await.unwrap();
    standby.source.set(|behavior| behavior.failure = Some(unreachable()));
    let names_cause =
        |read: &_| matches!(read, Err(ReadError::SourceUnavailable { reason }) if reason.contains("refused"));
    assert_all(reads(worker, Freshness::default(), 10_000), names_cause).await;
    assert_all(reads(worker, not_older_than(Duration::from_secs(3_600)), 5_000), |read| *read == Ok(3)).await;
    assert_node_serves(worker).await;

    follow::stop(worker, within(5_000)).await.unwrap();
    assert_all(reads(worker, Freshness::default(), 5_000), |read| {
        matches!(read, Err(ReadError::FollowingPaused { .. }))
    })
    .await;
    assert_all(reads(worker, Consistency::Stale.into(), 5_000), |read| *read == Ok(3)).await;
    assert_node_serves(worker).await;
}

#[actix_rt::test]
async fn no_read_sees_the_empty_state_before_the_first_copy() {
    let standby = Standby::new().await;
    standby.source.put("a", "1");
    standby.source.set(|behavior| behavior.pages_hang = true);
    standby.start().await.unwrap();
    for level in [Consistency::Linearizable, Consistency::Stale] {
        let reads = reads(&standby.node.worker, level.into(), 5_000);
        assert_all(reads, |read| *read == Err(Refusal::NotCopied.into())).await;
    }
    assert_node_serves(&standby.node.worker).await;
}

#[actix_rt::test]
async fn a_source_that_went_back_confirms_no_read() {
    let standby = Standby::following().await;
    standby.node.fake.lead(Some(1));
    standby.source.restore(2);
    let read = standby.node.worker.read(key("b"), Freshness::default(), within(5_000)).await;
    assert!(
        matches!(&read, Err(ReadError::SourceUnavailable { reason }) if reason.contains("went back")),
        "{read:?}"
    );
}

#[actix_rt::test]
async fn writes_are_refused_with_the_address_of_the_source() {
    let standby = Standby::following().await;
    let refused = standby.node.worker.submit(set("c"), within(5_000)).await.unwrap_err();
    assert!(matches!(&refused, WriteError::Following { reason } if reason.contains(URL)), "{refused}");
    assert_eq!(compact(&standby.node.worker, 3, within(5_000)).await, Err(refused.into()));
    standby.until_equal().await;
}
