//! A cluster that follows another one expires no lease and acknowledges no write.

use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_consensus::api::ProposeError;
use vaultdb_kit::clusters::{deadline, eventually, set, Cluster};
use vaultdb_kv::follow::{CopyProgress, FollowOutcome, FollowStep, KeyChange, Source, StagingKind};
use vaultdb_kv::{version, ApplyResult, Command, Key, LeaseId, Refusal, Ttl, Versioned};

fn start() -> Arc<Command> {
    let source = Source { urls: vec!["http://source".into()], ..Source::default() };
    Command::follow(0, FollowStep::Start { source, source_revision: 10 }).into()
}

async fn leader_that_can_follow(cluster: &Cluster) -> usize {
    let leader = cluster.leader().await;
    let store = cluster.nodes[leader].store();
    eventually("the version is raised", || (store.applied().version >= version::FOLLOWING).then_some(()))
        .await;
    leader
}

async fn run(cluster: &Cluster, commands: Vec<Arc<Command>>) {
    let leader = leader_that_can_follow(cluster).await;
    for outcome in cluster.nodes[leader].propose(commands, Instant::now(), deadline(20_000)).await {
        assert_eq!(outcome.unwrap().applied.result, ApplyResult::Follow(FollowOutcome::Done));
    }
}

#[tokio::test]
async fn leases_get_their_whole_ttl_at_the_promotion() {
    let (cluster, id, ttl) = (Cluster::start(2).await, LeaseId::random(), Ttl::MIN);
    let (key, record) =
        (Key::new("k").unwrap(), Versioned { lease: Some(id), ..Versioned::new("v".into(), 5) });
    let progress = CopyProgress { last_key: Some(key.clone()), keys: 1 };
    let steps = [
        FollowStep::SetLeases(vec![(id, Some(ttl))]),
        FollowStep::BeginStaging {
            sequence: 0,
            after: 1,
            revision: 10,
            kind: StagingKind::Copy { source_keys: 1 },
        },
        FollowStep::Stage { sequence: 1, changes: vec![KeyChange::put(key, record)], progress },
        FollowStep::Commit { sequence: 2 },
    ];
    run(&cluster, [start()].into_iter().chain(steps.map(|step| Command::follow(1, step).into())).collect())
        .await;
    let (leader, copied) = (cluster.leader().await, Instant::now());
    let follower = &cluster.nodes[1 - leader];
    while copied.elapsed() < 2 * ttl.duration() {
        assert_eq!(follower.lease_time(id, true, deadline(20_000)).await, Err(Refusal::Following.into()));
        assert_eq!(follower.lease_time(id, false, deadline(20_000)).await.unwrap().remaining, ttl.duration());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let promoted = Instant::now();
    run(&cluster, vec![Command::follow(1, FollowStep::Promote { after: 10 }).into()]).await;
    eventually("the key expires", || cluster.read_stale(leader, "k").is_none().then_some(())).await;
    assert!(promoted.elapsed() >= ttl.duration());
    cluster.stop().await;
}

#[tokio::test]
async fn a_following_leader_gives_no_early_acknowledgement() {
    let cluster = Cluster::start(1).await;
    run(&cluster, vec![start()]).await;
    let answer = cluster.nodes[0].accept(vec![set("k", "v")], deadline(20_000)).await.remove(0);
    assert!(
        matches!(&answer, Err(ProposeError::Following { reason }) if reason.contains("http://source")),
        "{answer:?}"
    );
    run(&cluster, vec![Command::follow(1, FollowStep::Stop).into()]).await;
    cluster.nodes[0].accept(vec![set("k", "v")], deadline(20_000)).await.remove(0).unwrap();
    cluster.stop().await;
}

/// The leader cannot apply the start, and its caller has given up.
#[tokio::test]
async fn a_write_behind_an_uncommitted_start_gets_no_early_acknowledgement() {
    let cluster = Cluster::start(2).await;
    let leader = &cluster.nodes[leader_that_can_follow(&cluster).await];
    cluster.cut(&[0], &[1]);
    leader.propose(vec![start()], Instant::now(), deadline(10)).await.remove(0).unwrap_err();
    leader.accept(vec![set("k", "v")], deadline(1_000)).await.remove(0).unwrap_err();
    cluster.stop().await;
}
