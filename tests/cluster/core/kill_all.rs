//! Acknowledged writes survive a power failure: all five nodes are killed at the same time under load.

use std::time::Duration;

use crate::support::{Cluster, History, Load, LoadPlan};

/// Acknowledged writes before the nodes are killed, so that entries are in every stage.
const ACKED_MIN: u64 = 150;
/// Time limit for these writes, including an election.
const LOAD_LIMIT: Duration = Duration::from_secs(25);

#[test]
fn nothing_lost_when_all_are_killed() {
    kill_all_under_load(4);
}

#[test]
#[ignore = "make release-check: many rounds"]
fn nothing_lost_when_all_are_killed_twenty_times() {
    kill_all_under_load(20);
}

fn kill_all_under_load(rounds: usize) {
    let mut cluster = Cluster::start(5);
    let all: Vec<usize> = (0..5).collect();
    let mut history = History::default();
    let mut last_revision = 0;
    for round in 0..rounds {
        let plan = LoadPlan { rest: Duration::ZERO, ..LoadPlan::new(&format!("r{round}"), 6) };
        let load = Load::start(&cluster.ports(), &plan);
        load.wait_acked(ACKED_MIN, LOAD_LIMIT);
        cluster.kill9_all(&all);
        let this_round = load.stop();
        for i in &all {
            cluster.restart(*i);
        }
        let leader = cluster.leader();
        this_round.verify(&cluster.ports());
        let revision = cluster.must_put(leader, "round", &round.to_string());
        assert!(revision > last_revision, "revision {revision} after {last_revision}");
        last_revision = revision;
        history.absorb(this_round);
    }
    println!("{rounds} rounds: {}", history.summary());
    cluster.wait_formed();
    cluster.wait_converged();
    history.verify(&cluster.ports());
    history.verify_same(&cluster.ports());
}
