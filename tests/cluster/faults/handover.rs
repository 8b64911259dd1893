//! Leadership transfers, on request and at shutdown, fail no requests. If the leader's disk stalls, another node
//! takes over.
//!
//! The stall requires a binary with debug assertions.

use std::time::Duration;

use crate::support::{eventually, Cluster, Load, LoadPlan, Outcome, Plan, Request};

const MOVES: usize = 20;
const MOVE_LIMIT: Duration = Duration::from_secs(60);
/// Number of batches that the leader writes before its disk stalls, in the middle of the load.
const STALL_PASSES: u64 = 200;

fn move_leader(cluster: &Cluster, to: usize) {
    let answer = cluster.ask(to, &Request::post("/v1/leader", format!(r#"{{"name":"node{to}"}}"#)));
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Leadership moves to each node in turn, under load.
#[test]
fn planned_handovers_fail_no_request() {
    let cluster = Cluster::start_plan(&Plan::without_elections(3));
    let load = Load::start(&cluster.ports(), &LoadPlan::new("moves", 8));
    load.wait_acked(50, MOVE_LIMIT);
    for _ in 0..MOVES {
        move_leader(&cluster, (cluster.leader() + 1) % 3);
        load.wait_acked(50, MOVE_LIMIT);
    }
    let history = load.stop();
    let failed = history.count(|outcome| !matches!(outcome, Outcome::Acked { .. }));
    assert_eq!(failed, 0, "{}", history.summary());
    history.verify(&cluster.ports());
}

/// The leader's disk stalls while its heartbeats continue. Another node must take over.
#[test]
fn a_leader_with_a_stalled_disk_steps_aside() {
    // A leader resigns after two election timeouts. With short ones, a busy machine would depose it before.
    let env = vec![
        ("VAULTDB_ELECTION_TIMEOUT_MS_MIN", "2s".to_owned()),
        ("VAULTDB_ELECTION_TIMEOUT_MS_MAX", "3s".to_owned()),
    ];
    let mut cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(3) });
    let victim = (cluster.leader() + 1) % 3;
    cluster.kill9(victim);
    cluster.nodes[victim].env.push(("VAULT_FAILPOINT", format!("log-stalled:{STALL_PASSES}")));
    cluster.restart(victim);
    cluster.wait_formed();
    move_leader(&cluster, victim);
    let load = Load::start(&cluster.ports(), &LoadPlan::new("stall", 4));
    eventually("the leader gives up because of its disk", MOVE_LIMIT, || {
        let node = &cluster.nodes[victim];
        node.log_text().contains("transferring leadership").then_some(()).ok_or_else(|| node.log_tail())
    });
    cluster.must_put(cluster.wait_for_leader_other_than(victim), "after", "v");
    cluster.kill9(victim);
    load.stop().verify(&cluster.running_ports());
}

/// No heartbeat need have reached the successor since its start.
#[test]
fn a_follower_takes_over_right_after_its_restart() {
    let mut plan = Plan::without_elections(3);
    plan.env.push(("VAULTDB_HEARTBEAT_INTERVAL_MS", "1s".to_owned()));
    let mut cluster = Cluster::start_plan(&plan);
    let successor = (cluster.leader() + 1) % 3;
    cluster.wait_converged();
    cluster.kill9(successor);
    cluster.restart(successor);
    cluster.wait_formed();
    move_leader(&cluster, successor);
}

#[test]
fn a_leader_that_loses_large_messages_steps_aside() {
    let env = vec![
        ("VAULTDB_ELECTION_TIMEOUT_MS_MIN", "1s".to_owned()),
        ("VAULTDB_ELECTION_TIMEOUT_MS_MAX", "1600ms".to_owned()),
    ];
    let flags = vec!["--enable-fault-injection".to_owned()];
    let cluster = Cluster::start_plan(&Plan { env, flags, ..Plan::nodes(3) });
    let (leader, large) = (cluster.leader(), "v".repeat(4096));
    cluster.inject(leader, &serde_json::json!({"kind":"large_message_drop","duration":"5m"}));
    assert_ne!(cluster.put(leader, "stuck", &large, "timeout=100ms").status, 200);
    eventually("the leader says why it has resigned", MOVE_LIMIT, || {
        let (_, reason) = cluster.status(leader).component("cluster");
        reason.contains("its large messages do not reach a majority").then_some(()).ok_or(reason)
    });
    cluster.must_put(cluster.wait_for_leader_other_than(leader), "after", &large);
}
