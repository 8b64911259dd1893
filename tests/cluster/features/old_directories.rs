//! The age of a data directory gives it no open mode.

use std::fs;
use std::time::Duration;

use crate::support::access::CLUSTER_SECRET;
use crate::support::cluster::FORM_LIMIT;
use crate::support::frozen::Frozen;
use crate::support::{eventually, ports, Cluster};

const EXIT_LIMIT: Duration = Duration::from_secs(20);
/// No node calls this address, or listens on it.
const PUBLIC: &str = "--advertise-etcd-addr=node.example.org:2379";

fn start_public(cluster: &mut Cluster, flags: &[&str]) {
    cluster.nodes[0].etcd = Some(ports::free());
    cluster.nodes[0].flags = [PUBLIC].iter().chain(flags).map(|flag| (*flag).into()).collect();
    cluster.restart(0);
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster) {
    start_public(cluster, &[]);
    let code = cluster.nodes[0].reap(EXIT_LIMIT).code;
    let log = cluster.nodes[0].log_tail();
    assert!(code == Some(2) && log.contains("its cluster has no security"), "{log}");
}

fn assert_starts(cluster: &mut Cluster, flag: &str, scheme: &str) {
    start_public(cluster, &[flag]);
    eventually("the node is ready", FORM_LIMIT, || {
        let log = cluster.nodes[0].log_text();
        log.contains(&format!("ready: {scheme}://")).then_some(()).ok_or(log)
    });
    assert_eq!(cluster.terminate(0).code, Some(0));
}

#[test]
fn an_old_directory_on_a_public_address_needs_insecure_or_a_secret() {
    for release in ["0.1.0", "0.2.0"] {
        let frozen = Frozen::of(release, "node");
        let mut cluster = frozen.prepare();
        frozen.unpack(&cluster.dir());
        assert_refused(&mut cluster);
        assert_starts(&mut cluster, "--insecure", "http");
        assert_refused(&mut cluster);
        let secret = cluster.dir().join("secret");
        fs::write(&secret, CLUSTER_SECRET).unwrap();
        assert_starts(&mut cluster, &format!("--cluster-secret-file={}", secret.display()), "https");
    }
}
