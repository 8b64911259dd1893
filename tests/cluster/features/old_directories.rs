//! A data directory from before release 0.3.0 starts without security on a public address. No other one does.

use std::fs;
use std::time::Duration;

use crate::support::access::CLUSTER_SECRET;
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::succeeds;
use crate::support::frozen::Frozen;
use crate::support::{eventually, ports, vaultdb, Cluster, Node, Plan, Request};

const OLD_RELEASES: [&str; 2] = ["0.1.0", "0.2.0"];
const WARNING: &str = "security is off, because the data directory is from before release 0.3.0";
const EXIT_LIMIT: Duration = Duration::from_secs(20);

/// With an address that no node calls or listens on.
fn make_public(node: &mut Node) {
    node.etcd = Some(ports::free());
    node.flags = vec!["--advertise-etcd-addr=node.example.org:2379".into()];
}

fn unpack(release: &str, name: &str) -> (Frozen, Cluster) {
    let frozen = Frozen::of(release, name);
    let cluster = frozen.prepare();
    frozen.unpack(&cluster.dir());
    (frozen, cluster)
}

fn wait_ready(cluster: &mut Cluster, node: usize) {
    eventually(&format!("node{node} is ready, at a cluster version with tokens"), FORM_LIMIT, || {
        let version = cluster.nodes[node].wait_answers(FORM_LIMIT).number("/cluster/version");
        let is_ready = cluster.send(node, &Request::get("/readyz")).is_ok_and(|answer| answer.status == 200);
        (is_ready && version > 1).then_some(()).ok_or("not yet".into())
    });
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster) {
    make_public(&mut cluster.nodes[0]);
    cluster.restart(0);
    let code = cluster.nodes[0].reap(EXIT_LIMIT).code;
    let log = cluster.nodes[0].log_tail();
    assert!(code == Some(2) && log.contains("its cluster has no security"), "{log}");
}

#[test]
fn an_old_directory_starts_each_time_and_warns() {
    for release in OLD_RELEASES {
        let (_frozen, mut cluster) = unpack(release, "node");
        make_public(&mut cluster.nodes[0]);
        for starts in 1..=2 {
            cluster.restart(0);
            wait_ready(&mut cluster, 0);
            assert_eq!(cluster.nodes[0].log_text().matches(WARNING).count(), starts);
            let page = cluster.ask(0, &Request::get("/")).text();
            assert!(page.contains("id=\"insecure\" >"), "the dashboard warns");
            assert_eq!(cluster.terminate(0).code, Some(0));
        }
    }
}

#[test]
fn an_old_directory_starts_after_a_recovery() {
    for release in OLD_RELEASES {
        let (_frozen, mut cluster) = unpack(release, "cluster");
        succeeds(
            vaultdb()
                .args(["recover", "--force-new-cluster", "--yes", "-id=node0"])
                .arg(&cluster.nodes[0].data),
        );
        make_public(&mut cluster.nodes[0]);
        cluster.restart(0);
        wait_ready(&mut cluster, 0);
    }
}

#[test]
fn an_old_directory_starts_after_a_rebuild() {
    let (_frozen, mut cluster) = unpack("0.2.0", "cluster");
    // The node may stop before it has noted the new ports of the others. Then only `-join` leads to them.
    let old_members = fs::read(cluster.nodes[1].data.join("members.json")).unwrap();
    let corrupt = |node: &Node| {
        fs::write(node.data.join("members.json"), &old_members).unwrap();
        fs::write(node.data.join("identity.json"), "damage").unwrap();
    };
    let join = [0, 1, 2].map(|node| cluster.join_flag(node)).join(",");
    let names = [0, 1, 2].map(|node| cluster.nodes[node].name.clone());
    cluster.nodes.iter_mut().for_each(make_public);
    for node in 0..3 {
        cluster.start_node(node, Some(&join));
    }
    (0..3).for_each(|node| wait_ready(&mut cluster, node));
    for is_corrupt in [true, false] {
        cluster.terminate(1);
        if is_corrupt {
            corrupt(&cluster.nodes[1]);
        }
        cluster.start_node(1, Some(&join));
        wait_ready(&mut cluster, 1);
        cluster.wait_members(&names, FORM_LIMIT);
        assert!(cluster.nodes[1].data.join("quarantined").exists());
    }
}

#[test]
fn an_old_directory_that_was_secure_is_refused() {
    let (_frozen, mut cluster) = unpack("0.2.0", "node");
    cluster.restart(0);
    wait_ready(&mut cluster, 0);
    cluster.terminate(0);
    let secret = cluster.nodes[0].data.join("cluster-secret");
    fs::write(&secret, CLUSTER_SECRET).unwrap();
    cluster.restart(0);
    let authority = cluster.nodes[0].data.join("ca.pem");
    eventually("the node is secure", FORM_LIMIT, || {
        authority.exists().then_some(()).ok_or("no ca.pem".into())
    });
    cluster.terminate(0);
    let copy = secret.with_file_name("cluster-secret-copy.json");
    [secret, copy, authority].iter().for_each(|file| fs::remove_file(file).unwrap());
    assert_refused(&mut cluster);
}

#[test]
fn a_directory_restored_from_an_old_backup_is_refused() {
    let frozen = Frozen::of("0.2.0", "node");
    let mut cluster = frozen.prepare();
    succeeds(
        vaultdb().arg("restore").arg(frozen.file("backup")).arg("-id=node0").arg(&cluster.nodes[0].data),
    );
    assert_refused(&mut cluster);
}

/// Release 0.3.0 wrote no `security.json`. After a crash, only the log may have the cluster version.
#[test]
fn a_later_directory_without_a_record_is_refused() {
    let (frozen, mut cluster) = unpack("0.3.0", "node");
    for file in ["cluster-secret", "ca.pem"] {
        // The archive need not have both.
        let _ = fs::remove_file(cluster.nodes[0].data.join(file));
    }
    assert_refused(&mut cluster);
    drop((frozen, cluster));

    let mut cluster = Cluster::start_plan(&Plan::nodes(1));
    cluster.must_put(0, "a", "1");
    cluster.kill9(0);
    fs::remove_file(cluster.nodes[0].data.join("security.json")).unwrap();
    assert_refused(&mut cluster);
}
