//! Keepalives and expiry across changes of the leader, outages and slow applies.

use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use vaultdb_kit::clusters::{deadline, eventually, Cluster};
use vaultdb_kv::{
    Command, Key, LeaseChoice, LeaseId, LeaseTerms, LeaseUpdate, ReadError, Refusal, Ttl, Write,
};

fn leased_key(id: LeaseId, seconds: u64) -> Command {
    let lease = LeaseChoice::New(LeaseTerms { id, ttl: seconds.try_into().unwrap(), owner: None });
    Write::SetLeased { pairs: vec![(Key::new(id.to_string()).unwrap(), "v".into())], lease }.into()
}

async fn commit(cluster: &Cluster, commands: impl IntoIterator<Item = Command>) {
    let (leader, batch) = (cluster.leader().await, commands.into_iter().map(Arc::new).collect());
    let outcomes = cluster.nodes[leader].propose(batch, Instant::now(), deadline(20_000)).await;
    assert!(outcomes.iter().all(Result::is_ok), "{:?}", outcomes.last());
}

#[tokio::test]
async fn a_deposed_leader_neither_renews_nor_ends_a_lease() {
    let (cluster, id) = (Cluster::start(3).await, LeaseId::random());
    commit(&cluster, [leased_key(id, 3)]).await;
    let old = cluster.leader().await;
    let others = cluster.others(&[old]);
    cluster.cut(&[old], &others);
    let renew = async |node: usize| {
        let sent = Instant::now();
        cluster.nodes[node]
            .lease_time(id, true, deadline(20_000))
            .await
            .map(|time| sent + time.ttl.duration())
            .unwrap()
    };
    // For longer than the TTL, so that the timer of the old leader runs out.
    for _ in 0..20 {
        assert_eq!(cluster.nodes[old].lease_time(id, true, deadline(200)).await, Err(ReadError::NoLeader));
        renew(others[0]).await;
    }
    cluster.heal();
    let promised = renew(others[1]).await;
    eventually("the key expires", || cluster.read_stale(old, &id.to_string()).is_none().then_some(())).await;
    assert!(Instant::now() >= promised);
    assert_eq!(
        cluster.nodes[old].lease_time(id, true, deadline(5_000)).await,
        Err(Refusal::LeaseNotFound.into())
    );
    cluster.stop().await;
}

/// The keepalives do not reach the leader. Its log is the longer one, so its term outlasts the outage.
#[tokio::test]
async fn a_lease_survives_a_lost_quorum_and_then_expires() {
    let (cluster, id) = (Cluster::start(2).await, LeaseId::random());
    commit(&cluster, [leased_key(id, 3)]).await;
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[1 - leader];
    follower.lease_time(id, true, deadline(20_000)).await.unwrap();
    cluster.cut(&[0], &[1]);
    cluster.put(leader, "k", "uncommitted", 10).await.unwrap_err();
    assert_eq!(follower.lease_time(id, true, deadline(4_000)).await, Err(ReadError::NoLeader));
    cluster.heal();
    assert!(!follower.lease_time(id, false, deadline(20_000)).await.unwrap().remaining.is_zero());
    follower.lease_time(id, true, deadline(20_000)).await.unwrap();
    eventually("the key expires", || cluster.read_stale(leader, &id.to_string()).is_none().then_some(()))
        .await;
    cluster.stop().await;
}

#[tokio::test]
async fn keepalives_do_not_wait_for_the_apply() {
    let (cluster, id, later) = (Cluster::start(1).await, LeaseId::random(), LeaseId::random());
    let terms = LeaseTerms { id, ttl: 2.try_into().unwrap(), owner: None };
    commit(&cluster, [Write::GrantLease(terms).into()]).await;
    let (node, stall) = (&cluster.nodes[0], cluster.stall_apply(0).await);
    node.propose(vec![leased_key(later, 60).into()], Instant::now(), deadline(100)).await;
    for _ in 0..10 {
        let [known, unapplied] =
            [(id, 20_000), (later, 300)].map(|(id, ms)| node.lease_time(id, true, deadline(ms)));
        let (known, unapplied) = tokio::join!(known, unapplied);
        known.unwrap();
        assert_eq!(unapplied, Err(ReadError::NoLeader), "it must not be called ended");
    }
    drop(stall);
    for id in [id, later] {
        node.lease_time(id, true, deadline(20_000)).await.unwrap();
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_lease_of_a_write_outlives_its_key_only_after_a_keepalive() {
    let (cluster, [renewed, unused]) = (Cluster::start(3).await, [(); 2].map(|()| LeaseId::random()));
    commit(&cluster, [leased_key(renewed, 600), leased_key(unused, 600)]).await;
    let follower = &cluster.nodes[cluster.others(&[cluster.leader().await])[0]];
    follower.lease_time(renewed, true, deadline(20_000)).await.unwrap();
    // Asking for the time is no keepalive.
    follower.lease_time(unused, false, deadline(20_000)).await.unwrap();
    commit(&cluster, [renewed, unused].map(|id| Command::Delete { key: Key::new(id.to_string()).unwrap() }))
        .await;
    follower.lease_time(renewed, true, deadline(20_000)).await.unwrap();
    assert_eq!(follower.lease_time(unused, true, deadline(20_000)).await, Err(Refusal::LeaseNotFound.into()));
    cluster.stop().await;
}

#[tokio::test]
async fn a_small_lease_does_not_wait_for_large_ones() {
    let (cluster, small) = (Cluster::start(1).await, LeaseId::random());
    let large = (0..30).map(|_| LeaseId::random()).flat_map(|id| {
        let attach = move |part| {
            let pair = |at| (Key::new(format!("{id}/{part}/{at}")).unwrap(), "v".into());
            Write::SetLeased { pairs: (0..111).map(pair).collect(), lease: LeaseChoice::Existing(id) }.into()
        };
        [leased_key(id, 2)].into_iter().chain((0..9).map(attach))
    });
    commit(&cluster, large.chain([leased_key(small, 2)])).await;
    let store = cluster.nodes[0].store();
    eventually("the small lease ends", || store.leases().get(small).is_none().then_some(())).await;
    assert!(store.leases().count() > 0);
    cluster.stop().await;
}

/// etcd issue 9911: keepalives overload the leader.
#[tokio::test]
async fn keepalives_write_to_the_log_only_to_clear_a_saved_time() {
    let (cluster, id) = (Cluster::start(3).await, LeaseId::random());
    commit(&cluster, [leased_key(id, 900)]).await;
    let (node, saved) = (&cluster.nodes[cluster.leader().await], Ttl::try_from(100).ok());
    let lease = || node.store().leases().get(id).unwrap().clone();
    let updates = vec![(lease().stamp(), LeaseUpdate::SaveRemaining(saved))];
    commit(&cluster, [Command::UpdateLeases { term: node.leadership().term, updates }]).await;
    node.transfer_leader(None, deadline(20_000)).await.unwrap();
    assert!(node.lease_time(id, false, deadline(20_000)).await.unwrap().remaining.as_secs() <= 100);

    let before = node.status().last_log;
    let renewed = join_all((0..1_000).map(|_| node.lease_time(id, true, deadline(20_000)))).await;
    assert!(renewed.into_iter().all(|time| time.unwrap().remaining.as_secs() == 900));
    node.read_barrier(&Default::default(), deadline(20_000)).await.unwrap();
    assert_eq!(lease().saved_remaining, None);
    assert!(node.status().last_log < before + 10);
    cluster.stop().await;
}

/// etcd issues 8097 and 9360. `make bench NAME=leases` measures what it costs.
#[tokio::test]
async fn many_leases_expire_in_few_entries_between_other_writes() {
    let cluster = Cluster::start(1).await;
    cluster.put_among(&[0], "k", "v").await;
    commit(&cluster, (0..5_000).map(|_| leased_key(LeaseId::random(), 2))).await;
    let (store, first) = (cluster.nodes[0].store(), cluster.nodes[0].status().last_log);
    let (mut writes, mut writes_between) = (0, 0);
    while store.stats().leases > 0 {
        cluster.put_among(&[0], "k", "v").await;
        writes += 1;
        writes_between += u32::from((1..5_000).contains(&store.stats().leases));
    }
    assert!(writes_between > 0 && store.stats().keys_estimate == 1);
    assert!(cluster.nodes[0].status().last_log < first + writes + 50);
    cluster.stop().await;
}
