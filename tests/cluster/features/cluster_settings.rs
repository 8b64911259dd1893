//! The settings of the cluster: `vaultdb config`, the flags of its nodes, and what the backup and the history make of them.

use std::fs;
use std::path::{Path, PathBuf};

use crate::core::backup::restore_args;
use crate::external::dashboard::flawless;
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, fails, succeeds};
use crate::support::frozen::KEY_FILE;
use crate::support::{browser, eventually, snapshots, vaultdb, Cluster, Plan};

const SECRET: &str = "a-made-up-password";

fn recipient() -> String {
    let text = fs::read_to_string(KEY_FILE).unwrap();
    text.lines().find_map(|line| line.strip_prefix("# public key: ")).unwrap().to_owned()
}

/// Returns the path of an archive that does not exist yet, too.
fn prepare(nodes: usize) -> (Cluster, String) {
    let env = vec![("VAULTDB_BACKUP_CHANGES_INTERVAL", "50ms".into()), ("VAULTDB_BALLAST_BYTES", "0".into())];
    let cluster = Cluster::prepare(&Plan { env, ..Plan::nodes(nodes) });
    let archive = cluster.dir().join("archive").display().to_string();
    (cluster, archive)
}

fn start(cluster: &mut Cluster, node: usize, flags: &[&str]) {
    if cluster.nodes[node].runs() {
        cluster.terminate(node);
    }
    cluster.nodes[node].flags = flags.iter().map(ToString::to_string).collect();
    let join = cluster.join_flag(0);
    cluster.start_node(node, (node > 0).then_some(&join));
    cluster.nodes[node].wait_answers(FORM_LIMIT);
}

/// Returns both streams.
#[track_caller]
fn run(cluster: &Cluster, args: &[&str]) -> String {
    eventually(&format!("{args:?} succeeds"), FORM_LIMIT, || {
        let output = client(cluster, args).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    })
}

fn wait_printed(cluster: &Cluster, args: &[&str], part: &str) {
    eventually(&format!("{args:?} prints {part}"), FORM_LIMIT, || {
        let text = run(cluster, args);
        text.contains(part).then_some(()).ok_or(text)
    });
}

fn wait_degraded(cluster: &Cluster, node: usize, component: &str, part: &str) {
    eventually(&format!("{component} of node{node} says {part}"), FORM_LIMIT, || {
        let (state, reason) = cluster.status(node).component(component);
        (state == "degraded" && reason.contains(part)).then_some(()).ok_or(format!("{state}: {reason}"))
    });
}

fn put_archived(cluster: &Cluster, node: usize, value: &str) {
    snapshots::put(cluster, node, "key", value);
    // A follower may answer a write before it has applied it.
    cluster.must_get(node, "key");
    eventually("the archive has the write", FORM_LIMIT, || {
        let status = cluster.status(node);
        (status.0["backup"]["revision"] == status.revision())
            .then_some(())
            .ok_or(status.0["backup"].to_string())
    });
}

fn has_plain_text(path: impl AsRef<Path>) -> bool {
    match fs::read_dir(&path) {
        Ok(entries) => entries.flatten().any(|entry| has_plain_text(entry.path())),
        Err(_) => {
            let stored = fs::read(path).unwrap_or_default();
            String::from_utf8_lossy(&zstd::decode_all(&stored[..]).unwrap_or(stored)).contains(SECRET)
        }
    }
}

#[test]
fn a_leader_without_flags_goes_on_with_the_encrypted_backup() {
    let ((mut cluster, archive), key) = (prepare(2), recipient());
    start(&mut cluster, 0, &["--backup-to", &archive, "--backup-recipient", &key]);
    start(&mut cluster, 1, &[]);
    cluster.wait_formed();
    put_archived(&cluster, 0, SECRET);
    run(&cluster, &["leader", "move", "node1"]);
    put_archived(&cluster, 1, SECRET);

    start(&mut cluster, 0, &[]);
    eventually("the node says that its flags still count", FORM_LIMIT, || {
        let log = cluster.nodes[0].log_text();
        log.contains("started without backup_to, but the cluster keeps").then_some(()).ok_or(log)
    });
    put_archived(&cluster, 0, SECRET);
    assert!(!has_plain_text(&archive));
}

#[test]
fn the_first_upload_waits_for_the_recipient_of_any_node() {
    let ((mut cluster, archive), key) = (prepare(3), recipient());
    (0..3).for_each(|node| start(&mut cluster, node, &[]));
    cluster.wait_formed();
    snapshots::put(&cluster, 0, "key", SECRET);
    cluster.terminate(2);
    start(&mut cluster, 0, &["--backup-to", &archive]);
    wait_printed(&cluster, &["config", "get", "backup_to"], &archive);
    start(&mut cluster, 2, &["--backup-to", &archive, "--backup-recipient", &key]);
    put_archived(&cluster, 0, SECRET);
    assert!(!has_plain_text(&archive));
}

#[test]
fn a_change_holds_for_the_very_next_write() {
    let (mut cluster, archive) = prepare(1);
    start(&mut cluster, 0, &[]);
    cluster.wait_formed();
    assert_eq!(run(&cluster, &["config", "get", "backup_to"]), "off\n");
    run(&cluster, &["config", "set", "backup_to", &archive]);
    wait_degraded(&cluster, 0, "backup", "cannot open");
    assert!(!Path::new(&archive).exists(), "no request creates a directory");
    fs::create_dir(&archive).unwrap();
    put_archived(&cluster, 0, "public");

    run(&cluster, &["config", "set", "backup_recipient", &recipient()]);
    put_archived(&cluster, 0, SECRET);
    run(&cluster, &["config", "reset", "backup_recipient"]);
    cluster.must_put(0, "key", SECRET);
    wait_degraded(&cluster, 0, "backup", "is encrypted");
    assert!(!has_plain_text(&archive));
    run(&cluster, &["config", "set", "backup_recipient", "off"]);
    put_archived(&cluster, 0, SECRET);
    assert!(has_plain_text(&archive));

    run(&cluster, &["config", "set", "backup_to", &cluster.nodes[0].data.display().to_string()]);
    wait_degraded(&cluster, 0, "backup", "is in the data directory");
    run(
        &cluster,
        &["config", "set", "backup_to", "off", "history_retention", "0", "history_revisions_min", "0"],
    );
    eventually("the backup is off, and the history compacted", FORM_LIMIT, || {
        let status = cluster.status(0);
        let is_compacted = status.number("/store/oldest_revision") == status.revision();
        (is_compacted && status.0["backup"].is_null() && status.0["health"]["state"] == "healthy")
            .then_some(())
            .ok_or(status.0.to_string())
    });
}

#[test]
fn a_restored_cluster_writes_only_when_told_and_never_in_plain_text() {
    let ((mut cluster, archive), key) = (prepare(1), recipient());
    start(&mut cluster, 0, &["--backup-to", &archive, "--backup-recipient", &key]);
    put_archived(&cluster, 0, SECRET);
    cluster.terminate(0);
    fs::remove_dir_all(&cluster.nodes[0].data).unwrap();
    let restore = restore_args(&cluster, 0, &PathBuf::from(&archive));
    assert!(vaultdb().args(restore).args(["--identity", KEY_FILE]).output().unwrap().status.success());

    for _ in 0..2 {
        start(&mut cluster, 0, &[]);
        wait_degraded(&cluster, 0, "backup", "was restored from an archive");
    }
    assert_eq!(run(&cluster, &["config", "get", "backup_to"]), "off\n");
    start(&mut cluster, 0, &["--backup-to", "off"]);
    eventually("the node is healthy", FORM_LIMIT, || {
        let health = cluster.status(0).0["health"].clone();
        (health["state"] == "healthy").then_some(()).ok_or(health.to_string())
    });
    start(&mut cluster, 0, &["--backup-to", &archive]);
    wait_degraded(&cluster, 0, "backup", "config set backup_recipient");
    run(&cluster, &["config", "set", "backup_recipient", &key]);
    put_archived(&cluster, 0, SECRET);
    assert!(!has_plain_text(&archive));
}

/// Returns once the node has refused to continue, and checks that it has written nothing.
fn wait_vanished(cluster: &Cluster, node: usize, archive: &str) {
    snapshots::put(cluster, node, "key", "not archived");
    fails(&mut client(cluster, &["backup", "save", &format!("{archive}/")]), 1, &["own archive"]);
    eventually("the node has no restorable revision", FORM_LIMIT, || {
        let backup = cluster.status(node).0["backup"].clone();
        (backup["revision"].is_null() && backup["problem"].is_string())
            .then_some(())
            .ok_or(backup.to_string())
    });
    wait_degraded(cluster, node, "backup", "has vanished");
    let lines = fs::read_dir(archive).into_iter().flatten().flatten();
    assert_eq!(lines.filter(|line| line.path().join("full").exists()).count(), 0);
}

#[test]
fn an_archive_that_has_vanished_is_begun_again_only_when_an_operator_says_so() {
    let (mut cluster, archive) = prepare(2);
    let flags = ["--backup-to", &archive];
    let away = format!("{archive}-away");
    (0..2).for_each(|node| start(&mut cluster, node, &flags));
    cluster.wait_formed();
    put_archived(&cluster, 0, "first");
    fs::rename(&archive, &away).unwrap();
    wait_vanished(&cluster, 0, &archive);

    (0..2).for_each(|node| start(&mut cluster, node, &flags));
    run(&cluster, &["leader", "move", "node1"]);
    wait_vanished(&cluster, 1, &archive);
    // A mount point hides whatever is beneath it.
    let _ = fs::remove_dir_all(&archive);
    fs::rename(&away, &archive).unwrap();
    put_archived(&cluster, 1, "the share is back");

    fs::rename(&archive, &away).unwrap();
    fs::create_dir_all(&archive).unwrap();
    wait_vanished(&cluster, 1, &archive);
    run(&cluster, &["config", "set", "backup_to", &archive]);
    put_archived(&cluster, 1, "a new archive");
    fs::rename(&archive, format!("{away}-too")).unwrap();
    wait_vanished(&cluster, 1, &archive);
}

#[test]
fn a_differing_flag_is_named_until_all_members_have_it() {
    let (mut cluster, first) = prepare(2);
    let second = format!("{first}-2");
    start(&mut cluster, 0, &["--backup-to", &first]);
    wait_printed(&cluster, &["config", "get"], &format!("backup_to = {first} (flag)"));
    put_archived(&cluster, 0, "public");
    start(&mut cluster, 1, &["--backup-to", &second]);
    cluster.wait_formed();
    let difference = format!("node1 was started with backup_to = {second}, but the cluster uses {first}");
    wait_degraded(&cluster, 1, "settings", &difference);
    wait_printed(&cluster, &["status"], &difference);
    assert_eq!(cluster.status(0).component("settings").0, "healthy");
    if let Some(mut browser) = browser::start("the settings on the dashboard", &[]) {
        browser.open(&format!("http://localhost:{}/", cluster.port(0)));
        browser.wait_text("#settings .facts", &first);
        browser.wait_text("#settings", "node1 was started with backup_to");
        browser.size(390, 664);
        flawless(&mut browser, "with a flag that differs");
    }

    start(&mut cluster, 0, &["--backup-to", &second]);
    cluster.nodes[1].wait_component("settings", "healthy");
    put_archived(&cluster, 0, SECRET);
    assert!(has_plain_text(&second) && !has_plain_text(&first));
}

#[test]
fn bad_input_changes_nothing_and_changes_are_audited() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    for (args, code, named) in [
        ("get retention", 2, "backup_retention, history_retention"),
        ("set backup_retention", 2, "a value after each name"),
        ("set backup_retention 1d backup_retention 2d", 2, "named twice"),
        ("set backup_retention 1d backup_to my-bucket/x", 1, "absolute path"),
        ("set history_retention off", 1, "is not a time"),
    ] {
        fails(client(&cluster, &["config"]).args(args.split(' ')), code, &[named]);
    }
    assert!(run(&cluster, &["config"]).lines().all(|line| line.ends_with("(default)")));
    let printed = succeeds(&mut client(&cluster, &["config", "set", "backup-retention", "720h"]));
    assert_eq!(printed, b"backup_retention = 30d (operator)\n");
    eventually("the audit log has the change", FORM_LIMIT, || {
        let log = cluster.nodes[0].log_text();
        log.contains("backup_retention=30d").then_some(()).ok_or(log)
    });
}

#[test]
fn settings_arrive_with_a_snapshot() {
    for flags in [&[][..], &["--inmem"]] {
        let mut cluster = Cluster::prepare(&snapshots::plan(2, &[]));
        start(&mut cluster, 0, flags);
        run(&cluster, &["config", "set", "history_retention", "3h"]);
        snapshots::leave_behind(&cluster, cluster.status(0).number("/raft/last_log"));
        start(&mut cluster, 1, flags);
        cluster.wait_formed();
        eventually("node1 has the setting", FORM_LIMIT, || {
            let settings = &cluster.status(1).0["settings"];
            (settings[0]["value"] == "3h").then_some(()).ok_or(settings.to_string())
        });
    }
}
