//! Only the leader refuses values, and only if no majority has room for them. A follower takes all entries or none.

use std::sync::Arc;

use vaultdb_consensus::api::{Committed, ProposeError};
use vaultdb_kit::clusters::{deadline, eventually, set, Cluster};
use vaultdb_kit::disks::{set_state, TIGHT_BYTES};
use vaultdb_kv::DiskState::{Open, Paused, Tight};
use vaultdb_kv::{ApplyResult, Command, DiskState, Key};

fn delete(key: &str) -> Arc<Command> {
    Arc::new(Command::Delete { key: Key::new(key.to_owned()).unwrap() })
}

fn name(cluster: &Cluster, node: usize) -> String {
    cluster.nodes[node].status().node.name
}

fn set_disks(cluster: &Cluster, nodes: &[usize], state: DiskState) {
    nodes.iter().for_each(|node| set_state(&cluster.disk_budgets[&name(cluster, *node)], state));
}

async fn propose(cluster: &Cluster, leader: usize, command: Arc<Command>) -> Result<Committed, ProposeError> {
    cluster.nodes[leader].propose(vec![command], deadline(0), deadline(1_000)).await.remove(0)
}

/// Returns the name of the node for which the leader refuses the command.
async fn until_refused(cluster: &Cluster, leader: usize, command: Arc<Command>) -> String {
    let patience = deadline(20_000);
    loop {
        match propose(cluster, leader, command.clone()).await {
            Err(ProposeError::OutOfSpace(why)) => return why.node,
            other => assert!(deadline(0) < patience, "{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tight_nodes_refuse_only_the_values_of_a_batch() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let [follower, other] = cluster.others(&[leader])[..] else { panic!("two others") };
    let to = cluster.nodes[leader].status().node.id;
    cluster.put_among(&[leader], "old", "1").await;
    set_disks(&cluster, &[follower, other, leader], Tight);
    until_refused(&cluster, leader, set("tried", "1")).await;

    let batch = vec![set("a", "1"), delete("old"), set("b", "2")];
    let answers = cluster.nodes[follower].forward(to, batch, deadline(5_000)).await;
    for answer in [&answers[0], &answers[2]] {
        let Err(ProposeError::OutOfSpace(why)) = answer else { panic!("{answer:?}") };
        assert_eq!((&why.node, why.free_bytes), (&name(&cluster, leader), TIGHT_BYTES));
    }
    assert_eq!(answers[1].as_ref().unwrap().applied.result, ApplyResult::Deleted { existed: true });
    let early = cluster.nodes[follower].forward_accept(to, vec![set("c", "3")], deadline(5_000)).await;
    assert!(matches!(early[..], [Err(ProposeError::OutOfSpace(_))]), "{early:?}");

    // A node that does not lead says so, whatever the state of its disk.
    let other_id = cluster.nodes[other].status().node.id;
    let answers = cluster.nodes[follower].forward(other_id, vec![set("d", "4")], deadline(5_000)).await;
    assert_eq!(answers, [Err(ProposeError::NotLeader)]);

    // The third node stays tight, and stores the value all the same.
    set_disks(&cluster, &[leader, other], Open);
    cluster.put_among(&[leader, other], "e", "5").await;
    for (key, value) in [("a", None), ("b", None), ("c", None), ("d", None), ("old", None), ("e", Some("5"))]
    {
        assert_eq!(cluster.read(follower, key, 5_000).await.unwrap().as_deref(), value, "{key}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_the_only_open_voter_which_refuses_for_the_others() {
    let mut cluster = Cluster::start(2).await;
    set_disks(&cluster, &[0, 1], Tight);
    let roomy = cluster.join("node2").await;
    eventually("it leads", || cluster.nodes[roomy].leadership().is_local.then_some(())).await;
    assert_ne!(until_refused(&cluster, roomy, set("a", "1")).await, "node2");
    cluster.nodes[roomy].propose(vec![delete("a")], deadline(0), deadline(20_000)).await.remove(0).unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_hands_over_even_to_a_tight_voter_and_stores_nothing_until_it_has_space() {
    let cluster = Cluster::start(3).await;
    let paused = cluster.leader().await;
    let others = cluster.others(&[paused]);
    cluster.put_among(&[paused], "k", "v").await;
    eventually("it has applied the value", || cluster.read_stale(paused, "k")).await;
    set_disks(&cluster, &others, Tight);
    set_disks(&cluster, &[paused], Paused);

    let leads = |node: &&usize| cluster.nodes[**node].leadership().is_local;
    let leader = *eventually("another node leads", || others.iter().find(leads)).await;
    cluster.nodes[leader].propose(vec![delete("k")], deadline(0), deadline(20_000)).await.remove(0).unwrap();
    assert!(cluster.read(paused, "k", 500).await.is_err());
    assert_eq!(cluster.read_stale(paused, "k").as_deref(), Some("v"));

    set_disks(&cluster, &[paused], Tight);
    assert_eq!(cluster.read(paused, "k", 20_000).await, Ok(None));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_majority_refuses_deletes_and_resumes_by_itself() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(&[leader]);
    set_disks(&cluster, &followers, Paused);
    assert_ne!(until_refused(&cluster, leader, delete("k")).await, name(&cluster, leader));

    set_disks(&cluster, &followers, Open);
    cluster.put_among(&[0, 1, 2], "k", "v").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_voters_are_silent_refuses_at_once_and_logs_nothing() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(&[leader]);
    cluster.put_among(&[leader], "k", "v").await;
    cluster.cut(&[leader], &followers);
    let patience = deadline(20_000);
    while propose(&cluster, leader, set("lost", "v")).await != Err(ProposeError::NotLeader) {
        assert!(deadline(0) < patience);
    }

    // A wait for reports would last until this deadline.
    let last_log = cluster.nodes[leader].status().last_log;
    let refusal =
        cluster.nodes[leader].propose(vec![set("refused", "v")], deadline(0), deadline(60_000)).await;
    assert_eq!(refusal, [Err(ProposeError::NotLeader)]);
    assert_eq!(cluster.nodes[leader].status().last_log, last_log);
    cluster.stop().await;
}
