//! Nodes with `--restore-from` restore one cluster, and only if all of them are empty.

use std::fs;
use std::path::PathBuf;

use crate::core::backup::save;
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::fails;
use crate::support::{eventually, vaultdb, Cluster, Plan};

const ALL: [usize; 3] = [0, 1, 2];

/// Three empty nodes that expect each other, an archive of their lost cluster, and its backup file, which `restoring` restore.
fn after_a_disaster(restoring: &[usize]) -> (Cluster, PathBuf) {
    let env = vec![("VAULTDB_BALLAST_BYTES", "0".into())];
    let mut cluster = Cluster::prepare(&Plan { env, ..Plan::nodes(ALL.len()) });
    let file = cluster.dir().join("vault.backup");
    cluster.restart(0);
    cluster.wait_members(&["node0".into()], FORM_LIMIT);
    for value in ["earlier", "saved"] {
        cluster.must_put(0, "k", value);
        save(&cluster, 0, &cluster.dir().join("archive/"));
    }
    save(&cluster, 0, &file);
    cluster.kill9(0);
    cluster.wipe(0);
    let peers = ALL.map(|i| cluster.join_flag(i)).join(",");
    for (i, node) in cluster.nodes.iter_mut().enumerate() {
        node.flags = vec!["--bootstrap-expect=3".into(), format!("--peers={peers}")];
        node.flags.extend(restoring.contains(&i).then(|| format!("--restore-from={}", file.display())));
    }
    (cluster, file)
}

fn wait_logged(cluster: &Cluster, node: usize, text: &str) {
    eventually(&format!("node{node} logs {text:?}"), FORM_LIMIT, || {
        let node = &cluster.nodes[node];
        node.log_text().contains(text).then_some(()).ok_or_else(|| node.log_tail())
    });
}

/// Returns the id of the cluster.
fn assert_one_cluster_with(cluster: &mut Cluster, value: &str) -> String {
    cluster.wait_formed();
    let id = cluster.status(0).cluster_id();
    for i in ALL {
        assert_eq!(cluster.status(i).cluster_id(), id);
        assert_eq!(cluster.must_get(i, "k").as_deref(), Some(value));
    }
    id.unwrap()
}

#[test]
fn one_node_restores_whichever_have_the_flag() {
    for (restoring, order) in [(&[2][..], [0, 1, 2]), (&[1], [1, 2, 0]), (&ALL, [2, 1, 0])] {
        let (mut cluster, _) = after_a_disaster(restoring);
        for i in order {
            cluster.restart(i);
            cluster.nodes[i].wait_answers(FORM_LIMIT);
        }
        assert_one_cluster_with(&mut cluster, "saved");
        let restored = ALL.into_iter().filter(|i| cluster.nodes[*i].log_text().contains("restored from"));
        assert_eq!(restored.collect::<Vec<_>>(), restoring[..1]);
    }
}

#[test]
fn the_moment_may_come_from_a_file_of_settings() {
    let (mut cluster, _) = after_a_disaster(&[]);
    let (settings, archive) = (cluster.dir().join("vaultdb.toml"), cluster.dir().join("archive"));
    // The first write of a cluster has revision 2.
    fs::write(&settings, format!("restore_from = {archive:?}\nrestore_to = 2")).unwrap();
    cluster.nodes[0].flags.push(format!("--config={}", settings.display()));
    ALL.into_iter().for_each(|i| cluster.restart(i));
    assert_one_cluster_with(&mut cluster, "earlier");
}

#[test]
fn flags_that_stay_neither_undo_writes_nor_found_a_second_cluster() {
    let (mut cluster, _) = after_a_disaster(&[0]);
    ALL.into_iter().for_each(|i| cluster.restart(i));
    let id = assert_one_cluster_with(&mut cluster, "saved");
    cluster.must_put(0, "k", "newer");

    cluster.kill9_all(&ALL);
    cluster.wipe(0);
    fs::remove_file(&cluster.nodes[0].log).unwrap();
    cluster.restart(0);
    wait_logged(&cluster, 0, "waiting to form a cluster: found 1 of 3 nodes");
    [1, 2].into_iter().for_each(|i| cluster.restart(i));
    assert_eq!(assert_one_cluster_with(&mut cluster, "newer"), id);
    wait_logged(&cluster, 0, "not restoring: a peer belongs to a cluster");

    // By now the key is deleted, and a time of day may be in the future.
    cluster.kill9(0);
    cluster.nodes[0]
        .flags
        .extend(["--restore-identity=/no/such", "--restore-to=2999-01-01"].map(String::from));
    cluster.restart(0);
    assert_eq!(assert_one_cluster_with(&mut cluster, "newer"), id);
    wait_logged(&cluster, 0, "not restoring: this node has its data");
}

#[test]
fn a_restore_that_fails_or_is_killed_is_repeated_by_the_same_command() {
    let (mut cluster, file) = after_a_disaster(&[1]);
    let intact = fs::read(&file).unwrap();
    fs::write(&file, &intact[..intact.len() - 1]).unwrap();
    ALL.into_iter().for_each(|i| cluster.restart(i));
    assert_eq!(cluster.nodes[1].reap(FORM_LIMIT).code, Some(1));
    wait_logged(&cluster, 1, "cannot restore: ");

    fs::write(&file, intact).unwrap();
    // Each start moves one more part of the data into its place.
    for failpoint in ["restore-staged:1", "restore-moving:1", "restore-moving:2", "restore-moving:2"] {
        cluster.nodes[1].env.push(("VAULT_FAILPOINT", failpoint.into()));
        cluster.restart(1);
        assert_eq!(cluster.nodes[1].reap(FORM_LIMIT).code, None, "{failpoint}");
        cluster.nodes[1].env.pop();
        assert_eq!([0, 2].map(|i| cluster.status(i).cluster_id()), [None, None], "{failpoint}");
    }
    cluster.restart(1);
    assert_one_cluster_with(&mut cluster, "saved");
    assert!(!cluster.nodes[1].data.join("restoring").exists());
}

#[test]
fn a_restore_takes_no_write_until_a_majority_has_it_and_is_repeated_if_its_only_copy_is_lost() {
    let (mut cluster, _) = after_a_disaster(&[0]);
    cluster.restart(0);
    for i in [1, 2] {
        cluster.nodes[i].env.push(("VAULT_FAILPOINT", "snapshot-piece-fetched:1".into()));
        cluster.restart(i);
        cluster.nodes[i].env.pop();
    }
    assert_eq!([1, 2].map(|i| cluster.nodes[i].reap(FORM_LIMIT).code), [None, None]);
    wait_logged(&cluster, 0, "waiting for a leader");
    for query in ["timeout=1s", "timeout=1s&ack=leader"] {
        assert_eq!(cluster.put(0, "k", "early", query).status, 503, "{query}");
    }
    cluster.kill9(0);
    cluster.wipe(0);
    ALL.into_iter().for_each(|i| cluster.restart(i));
    assert_one_cluster_with(&mut cluster, "saved");
}

#[test]
fn a_node_that_cannot_ask_peers_refuses_the_flags() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, named) in [
        ("--restore-from=f", "vaultdb restore"),
        ("--restore-from=f --bootstrap-expect=1", "at least 2 nodes"),
        ("--restore-from=f --join=:1", "bootstrap_expect"),
        ("--restore-from=f --bootstrap-expect=2 --peers=:1 --inmem", "data directory"),
        ("--restore-to=1 --bootstrap-expect=2 --peers=:1", "also set restore_from"),
    ] {
        fails(vaultdb().args(["-id", "n"]).args(flags.split(' ')).arg(dir.path()), 2, &[named]);
    }
}
