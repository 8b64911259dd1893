//! `vaultdb mv` beside writers and faults, and imports that make a folder equal to a file.

use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{kill_process, Pid, Signal};
use serde_json::json;
use vaultdb_client::{CopyOptions, Options, Shortfall, WriteError};
use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, fails, input, output_of, succeeds};
use crate::support::{eventually, Cluster, Plan, Request};

const COUNTERS: usize = 1_000;

fn import(cluster: &Cluster, flags: &str, file: &str) -> String {
    String::from_utf8(succeeds(client(cluster, &["import"]).args(flags.split(' ')).stdin(input(file))))
        .unwrap()
}

fn zeros(count: usize) -> String {
    (0..count).map(|number| format!("n{number}: 0\n")).collect()
}

#[tokio::test]
async fn a_move_loses_no_increment_although_the_leader_dies() {
    let mut cluster = Cluster::start(3);
    import(&cluster, "--flatten --add-prefix a/", &zeros(COUNTERS));
    let endpoints = cluster.ports().into_iter().map(|port| format!("localhost:{port}"));
    let options = Options { timeout: std::time::Duration::from_secs(60), ..Options::default() };
    let (db, is_over) = (vaultdb_client::Cluster::new(endpoints, options).unwrap(), AtomicBool::new(false));
    let counting = async {
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) {
            db.incr(format!("a/n{}", count * 37 % COUNTERS), 1).await.unwrap();
            count += 1;
        }
        count
    };
    let moving = async {
        let mut parts =
            db.move_keys("a/", "b/", CopyOptions { prefix: true, overwrite: false }).await.unwrap();
        parts.advance().await.unwrap();
        cluster.kill9(cluster.leader());
        while parts.advance().await.unwrap().is_some() {}
        is_over.store(true, Ordering::Relaxed);
    };
    let (count, ()) = tokio::join!(counting, moving);
    let (_, all) = cluster.list(cluster.running()[0], "linearizable");
    let sum: usize = all.values().map(|(value, _)| value.parse::<usize>().unwrap()).sum();
    assert_eq!((sum, all.keys().filter(|key| key.starts_with("b/")).count()), (count, COUNTERS));
}

#[tokio::test]
async fn the_library_fails_a_move_that_another_one_has_split() {
    let cluster = Cluster::start(1);
    import(&cluster, "--flatten --add-prefix a/", &zeros(COUNTERS));
    let db =
        vaultdb_client::Cluster::new([format!("localhost:{}", cluster.port(0))], Options::default()).unwrap();
    let mut moving = db.move_keys("a/", "b/", CopyOptions { prefix: true, overwrite: false }).await.unwrap();
    moving.advance().await.unwrap();
    output_of(&cluster, "mv --prefix a/n5 c/n5");
    let error = loop {
        match moving.advance().await {
            Ok(batch) => assert!(batch.is_some(), "the move has ended without an error"),
            Err(error) => break error,
        }
    };
    assert!(matches!(&error, WriteError::NotApplied(cause) if cause.code() == Some("conflict")), "{error}");
    assert_eq!(moving.shortfall(), Some(Shortfall::Missing(111)));
    assert_eq!(output_of(&cluster, "ls b/").lines().count(), COUNTERS - 111);
}

#[tokio::test]
async fn the_library_fails_a_copy_that_leaves_out_a_leased_key() {
    let cluster = Cluster::start(1);
    output_of(&cluster, "put a/lock 1 --ttl 1h");
    let db =
        vaultdb_client::Cluster::new([format!("localhost:{}", cluster.port(0))], Options::default()).unwrap();
    let mut copying = db.copy("a/", "b/", CopyOptions { prefix: true, overwrite: false }).await.unwrap();
    copying.advance().await.unwrap();
    copying.advance().await.unwrap_err();
    assert_eq!(copying.shortfall(), Some(Shortfall::Leased(1)));
}

/// With a later revision, `mv` would take keys that were leased meanwhile for a part of the total, and miss as many lost ones.
#[tokio::test]
async fn a_copy_names_the_revision_of_its_count_although_keys_are_being_created() {
    let cluster = Cluster::start(1);
    import(&cluster, "--flatten --add-prefix a/", &zeros(5 * COUNTERS));
    let imported_at = cluster.status(0).revision();
    let db =
        vaultdb_client::Cluster::new([format!("localhost:{}", cluster.port(0))], Options::default()).unwrap();
    let is_over = AtomicBool::new(false);
    let creating = async {
        for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            db.incr(format!("a/new{number}"), 1).await.unwrap();
        }
    };
    let checking = async {
        for _ in 0..100 {
            let copying = db.copy("a/", "b/", CopyOptions { prefix: true, overwrite: false }).await.unwrap();
            assert_eq!(copying.keys() - 5 * COUNTERS as u64, copying.revision() - imported_at);
        }
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(creating, checking);
}

#[test]
fn of_two_moves_of_one_folder_at_most_one_succeeds() {
    let cluster = Cluster::start(1);
    import(&cluster, "--flatten --add-prefix a/", &zeros(5 * COUNTERS));
    let moves =
        ["b/", "c/"].map(|target| client(&cluster, &["mv", "--prefix", "a/", target]).spawn().unwrap());
    let outputs = moves.map(|running| running.wait_with_output().unwrap());
    assert!(outputs.iter().any(|output| !output.status.success()), "{outputs:?}");
    let (_, all) = cluster.list(0, "linearizable");
    assert_eq!(all.keys().filter(|key| !key.starts_with("a/")).count(), 5 * COUNTERS);
}

/// The first batch ends before the large value, and so moves nothing, like that of an overtaken move.
#[test]
fn the_largest_value_is_moved_from_behind_a_leased_key() {
    let env = vec![("VAULTDB_VALUE_BYTES_MAX", VALUE_BYTES_MAX_MAX.to_string())];
    let cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(1) });
    output_of(&cluster, "put a/lock 1 --ttl 1h");
    cluster.must_put(0, "a/value", &"v".repeat(VALUE_BYTES_MAX_MAX));
    let output = client(&cluster, &["mv", "--prefix", "a/", "b/", "--skip-leased"]).output().unwrap();
    assert_ended(&output, 0, "not moved: 1 key with a lease");
    assert_eq!(output_of(&cluster, "ls"), "a/lock\nb/value");
}

/// Among the other commands of [`disturbed`], this compacts the history up to a new revision.
const COMPACT: &str = "compact";

/// Pauses `cp` or `mv` of a large folder after its first batch, and runs other commands.
fn disturbed(setup: &[&str], verb: &str, other_commands: &[&str]) -> Output {
    let cluster =
        Cluster::start_plan(&Plan { flags: vec!["--enable-fault-injection".into()], ..Plan::nodes(1) });
    import(&cluster, "--flatten --add-prefix a/", &zeros(20 * COUNTERS));
    output_of(&cluster, "put a/running 1 --ttl 1h");
    for command in setup {
        output_of(&cluster, command);
    }
    cluster.inject(0, &json!({"kind": "fsync_delay", "delay": "300ms", "duration": "5m"}));
    let paused = client(&cluster, &[verb, "--prefix", "a/", "b/", "--skip-leased"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    eventually("the first part is written", FORM_LIMIT, || cluster.must_get(0, "b/n0").ok_or(String::new()));
    kill_process(Pid::from_child(&paused), Signal::STOP).unwrap();
    cluster.ask(0, &Request::delete("/v1/faults"));
    for command in other_commands {
        match *command {
            COMPACT => output_of(&cluster, &format!("compact {}", cluster.must_put(0, "later", ""))),
            command => output_of(&cluster, command),
        };
    }
    kill_process(Pid::from_child(&paused), Signal::CONT).unwrap();
    paused.wait_with_output().unwrap()
}

#[track_caller]
fn assert_ended(output: &Output, code: i32, message: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
}

#[test]
fn a_copy_fails_if_its_source_has_left_the_history_before_its_turn() {
    let output = disturbed(&[], "cp", &["del --prefix a/n9", COMPACT]);
    assert_ended(&output, 1, "the target may lack 1111 keys");
}

#[test]
fn a_split_move_fails_although_other_keys_reach_its_target() {
    let split = ["mv --prefix a/n99 c/n99", "cp --prefix c/ b/other/", COMPACT];
    assert_ended(&disturbed(&[], "mv", &split[..2]), 1, "the target lacks 111 keys");
    assert_ended(&disturbed(&[], "mv", &split), 1, "the target may lack 111 keys");
}

#[test]
fn a_key_that_loses_its_lease_does_not_make_up_for_a_deleted_one() {
    let output = disturbed(&["cp a/n999 b/n999"], "mv", &["put a/running 2", "del a/n999", COMPACT]);
    assert_ended(&output, 1, "the target may lack 1 key");
}

#[test]
fn a_copy_does_not_count_the_value_of_another_client() {
    let output = disturbed(&[], "cp", &["del a/n999", "put b/n999 other", COMPACT]);
    assert_ended(&output, 1, "the target may lack 1 key");
}

#[test]
fn a_move_succeeds_if_another_one_takes_keys_to_the_same_target() {
    assert_ended(&disturbed(&[], "mv", &["mv --prefix a/n99 b/n99"]), 0, "1 key with a lease");
}

#[test]
fn the_end_of_a_leased_key_fails_a_copy_or_move_only_if_the_node_cannot_tell() {
    for verb in ["cp", "mv"] {
        assert_ended(&disturbed(&["cp a/n5 b/n5"], verb, &["del a/running"]), 0, "1 key with a lease");
        assert_ended(&disturbed(&[], verb, &["del a/running", COMPACT]), 1, "the target may lack 1 key");
    }
}

#[test]
fn a_compaction_alone_fails_no_copy_or_move() {
    for verb in ["cp", "mv"] {
        assert_ended(&disturbed(&[], verb, &["put a/new 1", COMPACT]), 0, "1 key with a lease");
    }
}

#[test]
fn an_import_writes_only_what_differs_and_prunes_only_its_folder() {
    let cluster = Cluster::start(1);
    let revision = || cluster.status(0).revision();
    output_of(&cluster, "put apple 1");
    output_of(&cluster, "put app/running 1 --ttl 1h");
    let flags = "--flatten --add-prefix app/ --prune";
    import(&cluster, flags, &zeros(300));
    assert!(import(&cluster, flags, &zeros(3)).starts_with("imported 0 keys, deleted 297, left 3 equal"));

    let before = revision();
    import(&cluster, "--changed --format env", "app/n0=overridden\napp/n0=0\n");
    let file = "n0: 0\nn1: 1\nnew: 2\n";
    let marks = "YAML\n- app/n1 = 0\n+ app/n1 = 1\n- app/n2 = 0\n+ app/new = 2\nwould import";
    assert!(import(&cluster, &format!("{flags} --dry-run"), file).contains(marks));
    for (flag, code) in [("--prune", 2), ("--prune=app", 1), ("--prune=", 2), ("--prune=app/", 1)] {
        fails(client(&cluster, &["import", "--flatten", flag]).stdin(input(file)), code, &["--prune"]);
    }
    assert_eq!(revision(), before);
    import(&cluster, flags, file);
    assert_eq!(
        (revision(), &*output_of(&cluster, "ls")),
        (before + 1, "app/n0\napp/n1\napp/new\napp/running\napple")
    );
    fails(
        &mut client(&cluster, &["export", "--format", "env"]),
        0,
        &["a shell cannot take names such as app/n0"],
    );
}

#[test]
fn an_undo_and_a_pruning_import_complete_if_their_result_fits_the_quota_and_otherwise_change_nothing() {
    let cluster = Cluster::start(1);
    let count = |prefix| output_of(&cluster, &format!("ls {prefix}")).lines().count();
    let nested = |name: &str, count| format!("{name}:\n") + &zeros(count).replace('n', "  n");
    import(&cluster, "--flatten --add-prefix app/", &nested("a", 300));
    let undo = format!("undo app/ --to {}", cluster.status(0).revision());
    output_of(&cluster, "mv --prefix app/a/ app/b/");
    output_of(&cluster, "quota set app/ --keys 299");
    fails(client(&cluster, &[]).args(undo.split(' ')), 1, &["over_quota"]);
    assert_eq!(count("app/b/"), 300);
    output_of(&cluster, "quota set app/ --keys 450");
    assert!(output_of(&cluster, &undo).contains("done: 600 keys back"));
    assert_eq!([count("app/a/"), count("app/b/")], [300, 0]);

    let flags = "--flatten --add-prefix app/ --prune";
    fails(
        client(&cluster, &["import"]).args(flags.split(' ')).stdin(input(nested("c", 451))),
        1,
        &["not applied", "quota"],
    );
    assert_eq!([count("app/a/"), count("app/c/")], [300, 0]);
    import(&cluster, flags, &nested("c", 450));
    assert_eq!([count("app/a/"), count("app/c/")], [0, 450]);
}

#[test]
fn every_command_takes_a_prefix_in_both_ways() {
    let cluster = Cluster::start(1);
    for key in ["shop/HOST", "shop-admin/password", "qa/host"] {
        cluster.must_put(0, key, "Blue");
    }
    for command in [
        "ls",
        "log",
        "export",
        "grep -il blue",
        "diff --from 1",
        "undo --to 1 --dry-run",
        "watch --since 1 --count 1",
    ] {
        let [word, flag, switch] = ["qa/", "--prefix qa/", "qa/ --prefix"]
            .map(|way| output_of(&cluster, &format!("{command} {way}")));
        assert!(
            word == flag && word == switch && word.contains("qa/host") && !word.contains("shop"),
            "{command}: {word}"
        );
    }
    let dry_run = output_of(&cluster, "mv --prefix qa/ dev/ --dry-run");
    assert_eq!(dry_run, "qa/host -> dev/host\ndry run: 1 key would be moved");
    for (line, code, warning) in [
        ("export shop", 1, "also covers shop-admin/"),
        ("export shop --yes", 0, "also covers shop-admin/"),
        ("run shop -- true", 1, "also covers shop-admin/"),
        ("undo --prefix --to 1", 2, "it needs a value"),
        ("undo --to 1", 2, "give a prefix"),
    ] {
        fails(client(&cluster, &[]).args(line.split(' ')), code, &[warning]);
    }
}
