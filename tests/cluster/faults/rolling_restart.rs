//! Clients that retry as documented do not notice a rolling restart: each node stops cleanly and returns
//! under the same id, and no acknowledged write is lost.

use std::time::Duration;

use crate::support::dice::seed;
use crate::support::{Cluster, Contention, ContentionPlan, Load, LoadPlan, Outcome};

const LOAD_LIMIT: Duration = Duration::from_secs(20);
/// Maximum number of writes with unknown outcome: those in progress when a node stops. The load has eight writers, so
/// a higher number would mean that draining does not work.
const UNKNOWN_MAX: usize = 5 * 8;

#[test]
fn rolling_restart_loses_nothing() {
    let mut cluster = Cluster::start(5);
    let ids: Vec<_> = (0..5).map(|i| cluster.status(i).id().unwrap()).collect();
    let cluster_id = cluster.status(0).cluster_id().unwrap();
    let load = Load::start(&cluster.ports(), &LoadPlan::new("roll", 8));
    let contention = Contention::start(&cluster.ports(), &ContentionPlan::new("linearizable", seed()));
    load.wait_acked(200, LOAD_LIMIT);

    for (i, id) in ids.into_iter().enumerate() {
        let stopped = cluster.terminate(i);
        // A node that exceeds its own limit for a shutdown exits with another code.
        assert_eq!(stopped.code, Some(0), "exit code of node{i}");
        // The other four nodes continue.
        load.wait_acked(100, LOAD_LIMIT);
        cluster.restart(i);
        cluster.wait_formed();
        let status = cluster.status(i);
        assert_eq!(status.id(), Some(id), "node{i} keeps its id");
        assert_eq!(status.cluster_id().as_ref(), Some(&cluster_id));
        load.wait_acked(100, LOAD_LIMIT);
    }

    let history = load.stop();
    println!("{}", contention.stop());
    println!("rolling restart: {}", history.summary());
    let unknown = history.count(|outcome| matches!(outcome, Outcome::Unknown { .. }));
    let definite = history.count(|outcome| matches!(outcome, Outcome::Definite { .. }));
    println!("rolling restart: {unknown} unknown, {definite} definite failures");
    assert!(unknown <= UNKNOWN_MAX, "{unknown} writes ended as unknown");
    cluster.wait_converged();
    history.verify(&cluster.ports());
    history.verify_same(&cluster.ports());
}
