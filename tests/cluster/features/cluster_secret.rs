//! What becomes a secret of a file with comments, in a new cluster and in one that an earlier release created.

use std::fs;
use std::time::Duration;

use vaultdb_kv::{unix_ms, ClusterSecrets};

use crate::support::access::{self, Access, CLUSTER_SECRET};
use crate::support::{Cluster, Plan, Request};

const EXIT_LIMIT: Duration = Duration::from_secs(30);
const COMMENT: &str = "# The secret of our cluster, do not share";

fn prepare(nodes: usize, file: &str) -> Cluster {
    let cluster = Cluster::prepare(&Plan { secure: true, ..Plan::nodes(nodes) });
    fs::write(cluster.dir().join("secret"), file).unwrap();
    cluster
}

fn status_for_admin_of(cluster: &Cluster, node: usize, secret: &str) -> u16 {
    let token = ClusterSecrets::parse(secret).unwrap().admin_credential(unix_ms());
    cluster.ask(node, &Request::get("/status").header("Authorization", &format!("Bearer {token}"))).status
}

#[test]
fn a_new_cluster_ignores_comments_and_a_byte_order_mark() {
    let mut cluster = prepare(2, &format!("\u{feff}{COMMENT}\r\n{CLUSTER_SECRET}\r\n{COMMENT}\r\n"));
    cluster.start_node(0, None);
    cluster.start_node(1, Some(&cluster.join_flag(0)));
    cluster.wait_formed();
    for node in 0..2 {
        assert_eq!(status_for_admin_of(&cluster, node, COMMENT), 401);
        cluster.nodes[node].wait_component("security", "healthy");
    }
}

#[test]
fn a_new_cluster_refuses_a_line_that_is_not_random() {
    let mut cluster = prepare(1, &format!("{CLUSTER_SECRET}\nthe secret of our cluster, do not share\n"));
    for join in [None, Some(":1")] {
        cluster.start_node(0, join);
        assert_eq!(cluster.nodes[0].reap(EXIT_LIMIT).code, Some(2));
    }
    let log = cluster.nodes[0].log_text();
    assert_eq!(log.matches("line 2 is not random").count(), 2, "{log}");
    assert!(!cluster.nodes[0].data.join("cluster-secret").exists());
}

#[test]
fn a_cluster_that_runs_on_a_comment_keeps_running_until_it_is_replaced() {
    let file = format!("{COMMENT}\n{CLUSTER_SECRET}\n");
    let mut cluster = prepare(1, CLUSTER_SECRET);
    cluster.start_node(0, None);
    cluster.wait_members(&["node0".into()], EXIT_LIMIT);
    cluster.must_put(0, "k", "v");
    cluster.terminate(0);
    // As release 0.3.0 leaves them.
    fs::write(cluster.nodes[0].data.join("cluster-secret"), &file).unwrap();
    fs::write(cluster.dir().join("secret"), &file).unwrap();
    let with_both = Access { token: Access::admin().token, ..Access::admin_of(&file) };
    cluster.ports().into_iter().for_each(|port| access::set(port, with_both.clone()));

    cluster.restart(0);
    let reason = cluster.nodes[0].wait_component("security", "degraded");
    assert!(reason.contains("it is a comment") && reason.contains("docs/operate/security.md"), "{reason}");
    assert!(!reason.contains("our cluster"), "{reason}");
    assert_eq!(status_for_admin_of(&cluster, 0, COMMENT), 200);

    for step in [format!("{CLUSTER_SECRET}\n{COMMENT}\n"), CLUSTER_SECRET.to_owned()] {
        fs::write(cluster.dir().join("secret"), step).unwrap();
        cluster.terminate(0);
        cluster.restart(0);
        cluster.wait_formed();
    }
    assert_eq!(status_for_admin_of(&cluster, 0, COMMENT), 401);
    assert_eq!(cluster.status(0).component("security").0, "healthy");
    assert_eq!(cluster.must_get(0, "k").as_deref(), Some("v"));
}
