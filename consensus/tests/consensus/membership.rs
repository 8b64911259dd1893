//! Node ids are never reused, joining is idempotent, and a node that lost its disk gets its vote back under a new id.

use vaultdb_consensus::api::{JoinRequest, MemberOrder, MemberReply, ProposeError};
use vaultdb_consensus::Timing;
use vaultdb_kit::clusters::{deadline, eventually, Cluster, Plan, PATIENCE, TIMING};
use vaultdb_kv::{AdminError, MemberAddr, MemberRole};

/// Writes after which a learner counts as one that stays a learner.
const PASSED_BY: usize = 500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_is_idempotent_and_names_are_unique() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(&[leader])[0];
    let request = JoinRequest {
        name: "node9".into(),
        addr: MemberAddr { raft: "node9:1".into(), http: "node9:2".into() },
        instance: Some("first".into()),
        stays_learner: false,
        versions: None,
    };
    let first = cluster.nodes[follower].join(request.clone(), deadline(5_000)).await.unwrap();
    let again = cluster.nodes[leader].join(request.clone(), deadline(5_000)).await.unwrap();
    assert_eq!(first.id, again.id);
    let elsewhere = JoinRequest {
        addr: MemberAddr { raft: "elsewhere:1".into(), http: "elsewhere:2".into() },
        ..request.clone()
    };
    let moved = cluster.nodes[follower].join(elsewhere.clone(), deadline(5_000)).await.unwrap();
    assert_eq!(moved.id, first.id);
    eventually("the new address is known", || {
        let members = cluster.nodes[follower].status().members;
        members.iter().any(|m| m.member.id == first.id && m.member.addr == elsewhere.addr).then_some(())
    })
    .await;
    let taken = JoinRequest { name: cluster.nodes[leader].status().node.name, ..request };
    let refused = cluster.nodes[follower].join(taken, deadline(5_000)).await;
    assert!(matches!(refused, Err(AdminError::Conflict { .. })), "{refused:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_returns_under_a_new_id() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "k", "v", 5_000).await.unwrap();
    let wiped = cluster.others(&[leader])[0];
    let old = cluster.nodes[wiped].status().node;
    let node = cluster.nodes.remove(wiped);
    node.shutdown().await;
    drop(node);
    // Its first new disk is lost as well, before the node starts: that id is removed in the end.
    let between = cluster.ask_in(&old.name, "a disk that was lost at once").await;
    let back = cluster.join(&old.name).await;
    let new = cluster.nodes[back].status().node;
    assert_eq!(new.name, old.name);
    assert!(between.id > 3 && new.id > between.id, "ids {} and {} were used before", between.id, new.id);
    eventually("three voters, the new id among them and the old one gone", || {
        let members = cluster.nodes[back].status().members;
        let voters = members.iter().filter(|m| m.role == MemberRole::Voter).map(|m| m.member.id);
        let voters: Vec<_> = voters.collect();
        (members.len() == 3 && voters.len() == 3 && voters.contains(&new.id) && !voters.contains(&old.id))
            .then_some(())
    })
    .await;
    assert_eq!(cluster.read(back, "k", 5_000).await.unwrap().as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_joins_after_a_purge_gets_a_snapshot() {
    let mut cluster = Cluster::start_with(1, Plan { snapshot_logs_since_last: 50, ..Plan::default() }).await;
    for i in 0..400 {
        cluster.put(0, &format!("k{i}"), &"v".repeat(1000), 5_000).await.unwrap();
    }
    eventually("the log is purged", || (cluster.nodes[0].status().purged > 0).then_some(())).await;
    let late = cluster.join("node1").await;
    cluster.wait_voters(2).await;
    for i in 0..400 {
        let value = cluster.read(late, &format!("k{i}"), 5_000).await.unwrap();
        assert_eq!(value.map(|v| v.len()), Some(1000), "k{i}");
    }
    let status = cluster.nodes[late].status();
    assert!(status.last_log >= status.committed && status.committed >= status.applied);
    assert!(status.applied >= status.snapshot && status.snapshot >= status.purged);
    cluster.stop().await;
}

async fn remove(cluster: &Cluster, via: usize, name: &str) -> Result<MemberReply, AdminError> {
    let order = MemberOrder::Remove { name: name.to_owned() };
    cluster.nodes[via].change_member(order, deadline(10_000)).await
}

/// Also if it was cut off during its removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_learns_of_its_removal() {
    let cluster = Cluster::start(4).await;
    let leader = cluster.leader().await;
    let gone = cluster.others(&[leader])[0];
    let rest = cluster.others(&[gone]);
    let name = cluster.nodes[gone].status().node.name;
    cluster.cut(&[gone], &rest);
    let removed = remove(&cluster, leader, &name).await.unwrap();
    assert_eq!((removed.id, removed.changed), (cluster.nodes[gone].status().node.id, true));
    assert!(matches!(remove(&cluster, leader, &name).await, Err(AdminError::NoSuchMember { .. })));
    let node = cluster.nodes[gone].clone();
    let dismissed = node.dismissed();
    tokio::pin!(dismissed);
    let early = tokio::time::timeout(std::time::Duration::from_secs(4), &mut dismissed).await;
    assert!(early.is_err(), "nobody can tell it: {early:?}");
    cluster.heal();
    let dismissal = tokio::time::timeout(PATIENCE, dismissed).await.unwrap();
    assert!(dismissal.is_removed && dismissal.reason.contains("was removed"), "{dismissal:?}");
    for node in rest {
        assert!(cluster.nodes[node].runs(), "node {node} stopped as well");
    }
    cluster.stop().await;
}

/// The removal still gets its answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_hands_over_before_it_is_removed() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let name = cluster.nodes[leader].status().node.name;
    remove(&cluster, leader, &name).await.unwrap();
    let rest = cluster.others(&[leader]);
    cluster.put_among(&rest, "k", "v").await;
    let members = cluster.nodes[rest[0]].status().members;
    assert!(members.len() == 2 && members.iter().all(|m| m.member.name != name), "{members:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_voters_do_not_count_for_a_quorum() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let [cut, other] = cluster.others(&[leader])[..] else { panic!("two others") };
    cluster.cut(&[cut], &[leader, other]);
    let name = |node: usize| cluster.nodes[node].status().node.name;
    for victim in [other, leader] {
        let refused = remove(&cluster, leader, &name(victim)).await;
        assert!(matches!(refused, Err(AdminError::WouldLoseQuorum { .. })), "{refused:?}");
        assert!(cluster.nodes[leader].leadership().is_local);
    }
    remove(&cluster, leader, &name(cut)).await.unwrap();
    cluster.put(leader, "k", "v", 5_000).await.unwrap();
    cluster.stop().await;
}

/// A node that is to stay a learner is promoted only on request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_is_idempotent() {
    let mut cluster = Cluster::start(2).await;
    let asked = JoinRequest {
        name: "node2".into(),
        addr: MemberAddr { raft: "node2:1".into(), http: "node2:2".into() },
        instance: Some("lasting".into()),
        stays_learner: true,
        versions: None,
    };
    let reply = cluster.nodes[1].join(asked, deadline(5_000)).await.unwrap();
    let promote = |order: MemberOrder| cluster.nodes[1].change_member(order, deadline(5_000));
    let order = MemberOrder::Promote { name: "node2".into() };
    let silent = promote(order.clone()).await;
    assert!(matches!(silent, Err(AdminError::Conflict { .. })), "it does not run: {silent:?}");
    let mut identity = vaultdb_consensus::identity::Identity::new("node2");
    identity.instance = "lasting".into();
    identity.cluster_id = Some(reply.cluster_id);
    identity.node_id = Some(reply.id);
    let lasting = cluster.launch(&identity);
    eventually("it has caught up", || {
        let members = cluster.nodes[lasting].status().members;
        members.iter().any(|m| m.member.id == reply.id && m.stays_learner).then_some(())
    })
    .await;
    // One that came later is promoted before it.
    cluster.join("node3").await;
    let is_voter = |cluster: &Cluster, name: &str| {
        let members = cluster.nodes[lasting].status().members;
        members.iter().any(|m| m.member.name == name && m.role == MemberRole::Voter)
    };
    eventually("the other one is promoted", || is_voter(&cluster, "node3").then_some(())).await;
    assert!(!is_voter(&cluster, "node2"));
    let promote = |order: MemberOrder| cluster.nodes[lasting].change_member(order, deadline(5_000));
    assert!(promote(order.clone()).await.unwrap().changed);
    assert!(!promote(order).await.unwrap().changed);
    cluster.wait_voters(4).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_voter_is_shown_once_a_majority_with_it_is_enough() {
    // The leader keeps its lease while the other voter is silent.
    let timing = Timing { election_timeout_ms_min: 20_000, election_timeout_ms_max: 21_000, ..TIMING };
    let mut cluster = Cluster::start_with(2, Plan { timing, ..Plan::default() }).await;
    let (leader, other) = (0, 1);
    let new = cluster.join("node2").await;
    cluster.mute(other, leader);
    let voters = |node: usize| {
        let members = cluster.nodes[node].status().members;
        Vec::from_iter(members.iter().filter(|m| m.role == MemberRole::Voter).map(|m| m.member.id))
    };
    // The leader does not begin this change by itself while a voter is silent.
    let stands = cluster.put(leader, "k", "v", 200).await;
    // The write reaches the log only if the silent voter has reported its disk space before.
    assert!(
        matches!(
            stands,
            Err(ProposeError::Unknown { .. } | ProposeError::Overloaded | ProposeError::NotLeader)
        ),
        "{stands:?}"
    );
    assert_eq!(voters(leader), [1, 2]);
    // Each majority of the three has one of the two, so the change has no joint stage, which would need the silent voter.
    let (order, end) = (MemberOrder::Promote { name: "node2".into() }, deadline(20_000));
    while let Err(error) = cluster.nodes[leader].change_member(order.clone(), end).await {
        assert!(matches!(error, AdminError::Conflict { .. }) && std::time::Instant::now() < end, "{error}");
    }
    eventually("both show the new voter", || ([leader, new].map(voters) == [[1, 2, 3]; 2]).then_some(()))
        .await;
    cluster.put(leader, "k", "v", 20_000).await.unwrap();
    cluster.heal();
    cluster.stop().await;
}

/// With a fourth voter, the next failure could stop the cluster, whichever node it is. An operator may still ask for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_name_gets_no_vote_while_a_voter_is_down() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let [down, other] = cluster.others(&[leader])[..] else { panic!("two others") };
    cluster.cut(&[down], &[leader, other]);
    let new = cluster.join("node3").await;
    eventually("it has caught up", || {
        (cluster.nodes[new].status().applied == cluster.nodes[leader].status().applied).then_some(())
    })
    .await;
    // Enough for several looks of the leader.
    for i in 0..PASSED_BY {
        cluster.put(leader, "k", &i.to_string(), 5_000).await.unwrap();
    }
    let order = MemberOrder::Promote { name: "node3".into() };
    let promoted = cluster.nodes[other].change_member(order, deadline(5_000)).await.unwrap();
    assert!(promoted.changed, "it was a voter already");
    cluster.stop().await;
}
