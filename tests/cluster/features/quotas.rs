//! A quota holds on a node that does not know it yet.

use std::time::Duration;

use crate::support::{eventually, Client, Cluster, Request};

#[test]
fn a_node_that_has_not_caught_up_lets_no_write_pass_a_full_quota() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    cluster.kill9(follower);
    // The follower's store will hang on these values, before it gets to the quota.
    for number in 0..20 {
        cluster.must_put(leader, &format!("large{number}"), &"v".repeat(1 << 20));
    }
    cluster.must_put(leader, "logs/first", "v");
    let quota = Request::put("/v1/quotas?prefix=logs/", br#"{"keys_max":1}"#.to_vec());
    assert_eq!(Client::new(cluster.port(leader)).send(&quota).unwrap().status, 200);
    let stall = [("VAULT_FAILPOINT", "store-stalled:1"), ("VAULTDB_MEMORY_BYTES_MAX", "256MiB")];
    cluster.nodes[follower].env.extend(stall.map(|(name, value)| (name, value.to_owned())));
    cluster.restart(follower);
    for query in ["", "?ack=leader"] {
        eventually("the write is refused", Duration::from_secs(40), || {
            let put = Request::put(format!("/v1/kv/logs/second{query}"), b"v".to_vec());
            let answer =
                Client::new(cluster.port(follower)).send(&put).map_err(|error| format!("{error:?}"))?;
            assert!(answer.status > 400, "{}", answer.text());
            (answer.status == 409).then_some(()).ok_or_else(|| answer.text())
        });
    }
}
