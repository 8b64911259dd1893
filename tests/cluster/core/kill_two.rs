//! A cluster of five survives the loss of two nodes, including the leader, without losing acknowledged writes.
//! Without a majority it acknowledges no writes, reports errors, and serves stale reads.

use std::time::Duration;

use crate::support::dice::seed;
use crate::support::load::judge_answer;
use crate::support::snapshots::{metric, try_metric};
use crate::support::{eventually, Cluster, Contention, ContentionPlan, History, Load, LoadPlan, Request};

/// Time limit until writes continue after the loss of the leader.
const RESUME_LIMIT: Duration = Duration::from_secs(20);

#[test]
fn two_of_five_killed_and_nothing_lost() {
    let mut cluster = Cluster::start(5);
    let load = Load::start(&cluster.ports(), &LoadPlan::new("two", 8));
    let contention = Contention::start(&cluster.ports(), &ContentionPlan::new("linearizable", seed()));
    load.wait_acked(300, RESUME_LIMIT);

    let leader = cluster.leader();
    let follower = (leader + 1) % 5;
    cluster.kill9_all(&[leader, follower]);
    load.wait_acked(300, RESUME_LIMIT);
    let mut history = load.stop();
    println!("{}", contention.stop());
    println!("two killed: {}", history.summary());
    assert!(history.acked() >= 600);

    let alive = cluster.running();
    assert_eq!(alive.len(), 3);
    for i in &alive {
        let body = format!(r#"{{"after{i}":"batman"}}"#);
        let post = cluster.ask(*i, &Request::post("/key", body));
        assert_eq!(post.status, 200, "POST on node{i}: {}", post.text());
        for reader in &alive {
            assert_eq!(cluster.must_get(*reader, &format!("after{i}")).as_deref(), Some("batman"));
        }
    }
    history.verify(&cluster.running_ports());

    // The third node to be killed is the current leader, which is the harder case.
    let third = cluster.leader();
    cluster.kill9(third);
    history.absorb(without_a_majority(&cluster));

    for i in [leader, follower, third] {
        cluster.restart(i);
    }
    cluster.wait_formed();
    cluster.wait_converged();
    history.verify(&cluster.ports());
    history.verify_same(&cluster.ports());
}

/// With two of five nodes, every request is answered, and only stale reads succeed. Returns the recorded writes.
fn without_a_majority(cluster: &Cluster) -> History {
    let mut history = History::default();
    for round in 0..3 {
        for i in cluster.running() {
            let key = format!("minority-{i}-{round}");
            let request = Request::post("/key?timeout=1s", format!(r#"{{"{key}":"{key}"}}"#));
            let answer = cluster.ask(i, &request);
            assert!(matches!(answer.status, 503 | 504), "{}: {}", answer.status, answer.text());
            let outcome = judge_answer(Ok(answer), &mut history.surprises);
            history.writes.push(crate::support::load::Write { key: key.clone(), value: key, outcome });

            let read = cluster.get(i, "two-0-0", "timeout=1s");
            assert_eq!((read.status, read.code().as_str()), (503, "no_leader"), "{}", read.text());

            let stale = cluster.get(i, "two-0-0", "consistency=stale");
            assert_eq!(stale.status, 200, "{}", stale.text());
            let seed = cluster.ask(i, &Request::get("/key/two-0-0?consistency=stale"));
            assert_eq!(seed.status, 200, "{}", seed.text());
            assert_eq!(cluster.status(i).members().len(), 5);
        }
    }
    println!("three killed: {}", history.summary());
    history
}

/// A leader without a quorum reports this in its metrics, which alerts use, and in its health.
#[test]
fn leader_without_a_quorum_says_so() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    let leads = |cluster: &Cluster, expected: u64| {
        eventually(&format!("node{leader} leads with a quorum: {expected}"), RESUME_LIMIT, || {
            let names = ["vaultdb_server_has_leader", "vaultdb_server_is_leader"];
            let found = names.map(|name| metric(cluster, leader, name));
            (found == [expected; 2]).then_some(()).ok_or_else(|| format!("{found:?}"))
        });
    };
    leads(&cluster, 1);
    cluster.kill9_all(&others);
    leads(&cluster, 0);
    eventually("its health says why", RESUME_LIMIT, || {
        let said = cluster.nodes[leader].status()?.0["health"].to_string();
        said.contains("this node is the leader but has no quorum").then_some(()).ok_or(said)
    });
    cluster.restart(others[0]);
    eventually("somebody leads with a quorum", RESUME_LIMIT, || {
        let leads = |node: usize| try_metric(&cluster, node, "vaultdb_server_is_leader");
        let found = [leads(leader)?, leads(others[0])?];
        (found.iter().sum::<u64>() == 1).then_some(()).ok_or_else(|| format!("{found:?}"))
    });
}
