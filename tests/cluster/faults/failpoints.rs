//! The leader is killed at each stage of a write, and followers before and after their fsync. No acknowledged write
//! is lost, and no write reported as not applied appears.
//!
//! Requires a binary with debug assertions, which enable failpoints.

use std::time::Duration;

use crate::support::{eventually, http, Cluster, History, Load, LoadPlan, Request};

/// The process is killed when it has passed the failpoint this many times, in the middle of the load.
const PASSES: u64 = 60;
const DIES_LIMIT: Duration = Duration::from_secs(20);
const RESUME_LIMIT: Duration = Duration::from_secs(20);
const VARIABLE: &str = "VAULT_FAILPOINT";

/// Failpoints on the leader, in the order in which a write passes them.
const LEADER: [&str; 8] = [
    "write-received",
    "write-queued",
    "write-handed",
    "append-unsynced",
    "append-synced",
    "committed-unapplied",
    "applied-unanswered",
    "answer-unwritten",
];
const FOLLOWER: [&str; 2] = ["append-unsynced", "append-synced"];

/// Restarts a node with a failpoint.
fn arm(cluster: &mut Cluster, node: usize, place: &str) {
    cluster.kill9(node);
    cluster.nodes[node].env = vec![(VARIABLE, format!("{place}:{PASSES}"))];
    cluster.restart(node);
    cluster.nodes[node].env.clear();
    cluster.wait_formed();
}

fn lead(cluster: &Cluster, node: usize) {
    let body = format!(r#"{{"name":"node{node}"}}"#);
    eventually(&format!("node{node} leads"), RESUME_LIMIT, || {
        let answer = cluster.ask(node, &Request::post("/v1/leader", body.clone()));
        match answer.status {
            200 if cluster.leader() == node => Ok(()),
            _ => Err(answer.text()),
        }
    });
}

/// Writes until the node is dead and the others continue without it; returns the recorded responses.
fn write_until_death(cluster: &mut Cluster, node: usize, place: &str, round: usize) -> History {
    let load = Load::start(&cluster.ports(), &LoadPlan::new(&format!("r{round}"), 8));
    eventually(&format!("node{node} dies at {place}"), DIES_LIMIT, || {
        let code = cluster.nodes[node].exited().ok_or("it runs")?;
        assert_eq!(code, None, "ended by a signal, not by itself");
        Ok(())
    });
    load.wait_acked(50, RESUME_LIMIT);
    load.stop()
}

#[test]
fn death_at_each_stage_of_a_write() {
    let mut cluster = Cluster::start(3);
    let mut all = History::default();
    let places = LEADER.map(|place| (place, true)).into_iter().chain(FOLLOWER.map(|place| (place, false)));
    for (round, (place, is_leader)) in places.enumerate() {
        let leader = cluster.leader();
        let victim = (leader + 1) % 3;
        arm(&mut cluster, victim, place);
        if is_leader {
            lead(&cluster, victim);
        } else {
            assert_ne!(cluster.leader(), victim, "a follower is to die");
        }
        let history = write_until_death(&mut cluster, victim, place, round);
        println!("{} at {place}: {}", if is_leader { "leader" } else { "follower" }, history.summary());
        history.verify(&cluster.running_ports());
        cluster.restart(victim);
        cluster.wait_formed();
        all.absorb(history);
    }
    cluster.wait_converged();
    all.verify(&cluster.ports());
    all.verify_same(&cluster.ports());
}

#[test]
fn a_panic_of_consensus_or_storage_ends_the_process_with_code_70() {
    let mut cluster = Cluster::start(1);
    // With the smallest memory budget, one such value wakes the writer of the store.
    let value = "v".repeat(1 << 20);
    // Each write passes the first two failpoints, and each election the third. No write waits for the last one.
    for (thread, failpoint, acked_max) in [
        ("raft", "apply-panics:6", 5),
        ("log-writer", "log-writer-panics:6", 5),
        ("blocking-raft", "blocking-apply-panics:1", 0),
        ("store-writer", "store-writer-panics:1", usize::MAX),
    ] {
        cluster.kill9(0);
        let (port, mut acked) = (cluster.port(0), 0);
        let node = &mut cluster.nodes[0];
        node.env = vec![(VARIABLE, failpoint.into()), ("VAULTDB_MEMORY_BYTES_MAX", "256MiB".into())];
        node.start(None);
        let code = eventually(&format!("a panic of {thread} ends the node"), DIES_LIMIT, || {
            let put = Request::put(format!("/v1/kv/{thread}{acked}"), value.clone());
            acked += usize::from(http::send(port, &put).is_ok_and(|response| response.status < 300));
            node.exited().ok_or_else(|| "it runs".to_owned())
        });
        assert_eq!(code, Some(70), "{thread}");
        assert!(node.log_text().contains(&format!("the thread {thread} panicked at")), "{thread}");
        assert!(acked <= acked_max, "{thread}: {acked} writes were acknowledged");

        node.env.clear();
        cluster.restart(0);
        cluster.wait_formed();
        for number in 0..acked {
            assert!(
                cluster.must_get(0, &format!("{thread}{number}")).as_ref() == Some(&value),
                "{thread}: {number}"
            );
        }
    }
}
