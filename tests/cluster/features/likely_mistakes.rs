//! Commands in a script: a likely mistake, an unset variable or a key with a lease makes them fail before they change anything.

use std::process::Command;

use crate::support::commands::{client, fails, output_of, succeeds};
use crate::support::Cluster;

/// `''` stands for an empty argument.
fn command(cluster: &Cluster, line: &str) -> Command {
    let words = line.split(' ').map(|word| if word == "''" { "" } else { word });
    let mut command = client(cluster, &Vec::from_iter(words));
    command.current_dir(cluster.dir());
    command
}

#[track_caller]
fn changes_nothing(cluster: &Cluster, line: &str, code: i32, named: &[&str]) {
    let state = || (cluster.list(0, "linearizable").1, output_of(cluster, "quota list"));
    let before = state();
    fails(&mut command(cluster, line), code, named);
    assert_eq!(state(), before, "{line}");
}

#[test]
fn a_likely_mistake_needs_a_yes() {
    let cluster = Cluster::start(1);
    succeeds(&mut command(&cluster, "backup save empty.backup"));
    for key in ["/root", "gone-admin/password", "shop-admin/password", "shop/host"] {
        cluster.must_put(0, key, "1");
    }
    let full = cluster.status(0).revision();
    succeeds(&mut command(&cluster, "backup save full.backup"));
    let usual = cluster.delete(0, "gone-admin/password", "").json()["revision"].take();
    for (line, cause) in [
        ("del --prefix shop", "also covers shop-admin/; for the folder alone, give shop/"),
        ("del --prefix shop --in-batches", "also covers shop-admin/"),
        ("del --prefix shop/*", "no wildcard"),
        ("del --prefix /", "only a /"),
        ("mv --prefix shop/ /", "only a /"),
        ("del shop/", "repeat the command with --prefix shop/ in"),
        ("del shop/*", "repeat the command with --prefix shop/ in"),
        ("cp --prefix shop store", "also covers shop-admin/"),
        ("cp shop/host cfg/", "you may mean shop/host cfg/host"),
        ("mv --prefix shop/ store", "you may mean shop/ store/"),
        ("undo shop --to 1", "also covers shop-admin/"),
        (&format!("undo gone --to {full}"), "also covers gone-admin/"),
        ("undo shop/* --to 1", "no wildcard"),
        ("undo gone --from full.backup", "also covers gone-admin/"),
        ("undo shop/ --from empty.backup", "no such key"),
        ("undo --key shop/host --from empty.backup", "no such key"),
        ("quota set shop --keys 9", "also covers shop-admin/"),
        ("quota set shop/* --keys 9", "no wildcard"),
    ] {
        changes_nothing(&cluster, line, 1, &[cause, "--yes"]);
        fails(&mut command(&cluster, &format!("{line} --yes")), 0, &[]);
        output_of(&cluster, &format!("undo --all --to {usual}"));
    }
}

#[test]
fn a_command_without_a_doubt_needs_no_flag() {
    let cluster = Cluster::start(1);
    for key in ["certs/*.example/key", "shop/host", "user1", "user2"] {
        cluster.must_put(0, key, "1");
    }
    let full = cluster.status(0).revision();
    for prefix in ["certs/*.example/", "shop", "user"] {
        output_of(&cluster, &format!("del --prefix {prefix}"));
        output_of(&cluster, &format!("undo --prefix {prefix} --to {full}"));
    }
    assert_eq!(output_of(&cluster, "del nothing/"), "the key did not exist");
    assert_eq!(output_of(&cluster, "ls").lines().count(), 4);
}

#[test]
fn an_unset_variable_changes_nothing() {
    let cluster = Cluster::start(1);
    succeeds(&mut command(&cluster, "backup save empty.backup"));
    cluster.must_put(0, "a/1", "1");
    output_of(&cluster, "quota set --all --keys 9");
    for line in [
        "del --prefix '' --yes",
        "del --prefix= --in-batches",
        "undo '' --to 1 --yes",
        "undo --prefix '' --from empty.backup --yes",
        "undo --to 1",
        "quota set '' --keys 0",
        "quota remove ''",
    ] {
        changes_nothing(&cluster, line, 2, &["--all"]);
    }
    for line in [
        "del ''",
        "del --prefix",
        "del --all a/",
        "del --all --if-revision 2",
        "del a/1 --if-revision ''",
        "cp --prefix '' b/",
        "mv --prefix a/ ''",
        "undo --key '' --to 1",
        "undo --all a/ --to 1",
        "undo a/ --to ''",
        "undo a/ --from '' --to 1",
        "undo a/ --from empty.backup --keep-after '' --yes",
        "compact ''",
        "lease revoke ''",
    ] {
        changes_nothing(&cluster, line, 2, &[]);
    }
    changes_nothing(&cluster, "export ''", 1, &["leave it out"]);
    changes_nothing(&cluster, "put a/1 -", 1, &["standard input is empty"]);
}

#[test]
fn the_flag_all_means_all_keys() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "a", "1");
    let full = cluster.must_put(0, "z/1", "1");
    for line in ["del --all", "del --all --in-batches"] {
        assert!(output_of(&cluster, line).starts_with("deleted 2 keys"), "{line}");
        let report = output_of(&cluster, &format!("undo --all --to {full}"));
        assert!(report.contains("to revert: vaultdb undo --all --from"), "{report}");
    }
    output_of(&cluster, "quota set --all --keys 2");
    changes_nothing(&cluster, "put b 1", 1, &["over_quota"]);
    output_of(&cluster, "quota remove --all");
    output_of(&cluster, "put b 1");
}

#[test]
fn an_undo_makes_a_key_permanent_again() {
    let cluster = Cluster::start(1);
    let good = cluster.must_put(0, "cfg/color", "blue");
    succeeds(&mut command(&cluster, "backup save good.backup"));
    for value in ["oops", "blue"] {
        for how in
            [&format!("cfg/ --to {good}"), &format!("--key cfg/color --to {good}"), "cfg/ --from good.backup"]
        {
            output_of(&cluster, &format!("put cfg/color {value} --ttl 1h"));
            succeeds(&mut command(&cluster, &format!("undo {how}")));
            let read = cluster.get(0, "cfg/color", "");
            assert_eq!((read.text().as_str(), read.header("vault-lease")), ("blue", None), "{value}: {how}");
        }
    }
}

#[test]
fn a_key_with_a_lease_is_left_out_only_if_asked() {
    let cluster = Cluster::start(1);
    let good = cluster.must_put(0, "a/color", "blue");
    succeeds(&mut command(&cluster, "backup save good.backup"));
    output_of(&cluster, "put a/lock 1 --ttl 1h");
    for line in [
        &format!("undo a/ --to {good} --yes"),
        &format!("undo a/ --to {good} --dry-run"),
        &format!("undo --key a/lock --to {good}"),
        "undo a/ --from good.backup --yes",
        "cp --prefix a/ b/",
        "mv --prefix a/ c/ --yes",
    ] {
        cluster.must_put(0, "a/color", "red");
        changes_nothing(&cluster, line, 1, &["a/lock", "--skip-leased"]);
        let output = command(&cluster, &format!("{line} --skip-leased")).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && !printed.contains("nothing to undo"), "{line}: {output:?}");
    }
    assert_eq!(output_of(&cluster, "ls"), "a/lock\nb/color\nc/color");
}
