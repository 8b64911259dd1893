//! A leader whose disk is nearly full hands over to a voter with space. Without one, it refuses forwarded writes that add data,
//! names the node with the full disk, and accepts everything else.

use std::sync::Arc;

use vaultdb_consensus::api::ProposeError;
use vaultdb_kit::clusters::{deadline, eventually, set, Cluster};
use vaultdb_kv::{ApplyResult, Command, DiskThresholds, DiskUsage, Key, Shortage};

const LINES: DiskThresholds = DiskThresholds { read_only: 80, resume: 100 };

fn measured(read_only: bool) -> DiskUsage {
    DiskUsage { free_bytes: if read_only { 40 } else { 1 << 30 }, total_bytes: 1 << 40, read_only }
}

fn delete(key: &str) -> Arc<Command> {
    Arc::new(Command::Delete { key: Key::new(key.to_owned()).unwrap() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_full_disk_refuses_forwarded_sets() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let name = cluster.nodes[leader].status().node.name;
    let to = cluster.nodes[leader].status().node.id;
    cluster.put_among(&[leader], "old", "1").await;
    for follower in cluster.others(&[leader]) {
        cluster.disk_budgets[&cluster.nodes[follower].status().node.name].record(measured(true), LINES);
    }
    cluster.disk_budgets[&name].record(measured(true), LINES);

    let batch = vec![set("a", "1"), delete("old"), set("b", "2")];
    let answers = cluster.nodes[follower].forward(to, batch, deadline(5_000)).await;
    let refused = |answer: &Result<_, ProposeError>| match answer {
        Err(ProposeError::OutOfSpace(why)) => {
            assert_eq!((&why.node, why.free_bytes, why.needed_bytes), (&name, 40, LINES.resume));
        }
        other => panic!("{other:?}"),
    };
    refused(&answers[0]);
    refused(&answers[2]);
    let deleted = answers[1].as_ref().unwrap();
    assert_eq!(deleted.applied.result, ApplyResult::Deleted { existed: true });
    let early = cluster.nodes[follower].forward_accept(to, vec![set("c", "3")], deadline(5_000)).await;
    assert!(matches!(early[..], [Err(ProposeError::OutOfSpace(_))]), "{early:?}");

    // A node that does not lead says so, whatever the state of its disk.
    let other = (leader + 2) % 3;
    let other_id = cluster.nodes[other].status().node.id;
    let answers = cluster.nodes[follower].forward(other_id, vec![set("d", "4")], deadline(5_000)).await;
    assert_eq!(answers, [Err(ProposeError::NotLeader)]);

    cluster.disk_budgets.values().for_each(|budget| budget.record(measured(false), LINES));
    eventually("the leader knows", || (!cluster.disk_budgets[&name].refuses_values()).then_some(())).await;
    let leader = cluster.leader().await;
    let (follower, to) = ((leader + 1) % 3, cluster.nodes[leader].status().node.id);
    let answers = cluster.nodes[follower].forward(to, vec![set("e", "5")], deadline(5_000)).await;
    assert!(answers[0].is_ok(), "{answers:?}");
    for (key, value) in [("a", None), ("b", None), ("c", None), ("d", None), ("old", None), ("e", Some("5"))]
    {
        assert_eq!(cluster.read(follower, key, 5_000).await.unwrap().as_deref(), value, "{key}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_the_only_voter_with_space() {
    let mut cluster = Cluster::start(2).await;
    cluster.disk_budgets.values().for_each(|budget| budget.record(measured(true), LINES));
    let roomy = cluster.join("node2").await;
    cluster.disk_budgets["node2"].record(measured(false), LINES);
    eventually("it leads", || cluster.nodes[roomy].leadership().is_local.then_some(())).await;
    eventually("no majority has space", || cluster.disk_budgets["node2"].refuses_values().then_some(()))
        .await;
    let to = cluster.nodes[roomy].status().node.id;
    let answers = cluster.nodes[0].forward(to, vec![set("a", "1"), delete("a")], deadline(20_000)).await;
    let is_named = |why: &Shortage| why.node != "node2";
    assert!(
        matches!(&answers[..], [Err(ProposeError::OutOfSpace(why)), Ok(_)] if is_named(why)),
        "{answers:?}"
    );
    cluster.stop().await;
}
