//! A follower whose store hangs goes on with its log, its heartbeats and its votes, and applies its backlog later.

use std::time::Duration;

use crate::support::{Cluster, Load, LoadPlan, Plan};

const LIMIT: Duration = Duration::from_secs(120);
/// More than openraft queues for its state machine by default.
const SMALL_WRITES: u64 = 3_000;
/// More than the write buffers and the commands that openraft may hold.
const LARGE_WRITES: usize = 40;

#[test]
fn a_follower_with_a_stalled_store_stays_a_part_of_the_majority() {
    let mut plan = Plan::without_elections(2);
    plan.env.push(("VAULTDB_MEMORY_BYTES_MAX", "256MiB".into()));
    let mut cluster = Cluster::start_plan(&plan);
    let (leader, follower) = (cluster.leader(), 1 - cluster.leader());
    cluster.kill9(follower);
    cluster.nodes[follower].env.push(("VAULT_FAILPOINT", "store-stalled:1".into()));
    cluster.restart(follower);
    cluster.wait_formed();

    let value = |number: usize| format!("{number:08}").repeat(1 << 17);
    for number in 0..LARGE_WRITES {
        cluster.must_put(leader, &format!("large{number}"), &value(number));
    }
    let load = Load::start(&[cluster.port(leader)], &LoadPlan::new("small", 1));
    load.wait_acked(SMALL_WRITES, LIMIT);
    let (history, status) = (load.stop(), cluster.status(follower));
    assert!(status.number("/raft/committed") >= status.number("/raft/applied") + SMALL_WRITES);

    cluster.kill9(follower);
    cluster.nodes[follower].env.pop();
    cluster.restart(follower);
    cluster.wait_converged();
    history.verify(&cluster.ports());
    for number in 0..LARGE_WRITES {
        assert!(cluster.must_get(follower, &format!("large{number}")) == Some(value(number)), "{number}");
    }
}
