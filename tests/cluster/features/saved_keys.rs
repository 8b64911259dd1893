//! `--from`: reading keys from a backup or an archive, and undoing from one.

use std::fs;
use std::io::Write;

use serde_json::Value;

use super::archive_commands::{archive, prepare, put_archived, recipient, start_archiving, wait_archived};
use crate::support::commands::{client, fails, input, output_of, succeeds, Running};
use crate::support::frozen::KEY_FILE;
use crate::support::{Cluster, Plan};

fn refused(cluster: &Cluster, line: &str, named: &[&str]) {
    fails(&mut client(cluster, &Vec::from_iter(line.split(' '))), 1, named);
}

/// An undo of several parts first says how to resume it.
fn undo_in_parts(cluster: &Cluster, line: &str) -> String {
    let output = client(cluster, &Vec::from_iter(line.split(' '))).output().unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains("resume it"),
        "{output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn fill(cluster: &Cluster, prefix: &str, count: usize) {
    let keys = String::from_iter((0..count).map(|number| format!("{prefix}{number:04},v\n")));
    succeeds(client(cluster, &["import", "--format", "csv"]).stdin(input(keys)));
}

fn save(cluster: &Cluster, name: &str) -> String {
    let file = cluster.dir().join(name).display().to_string();
    output_of(cluster, &format!("backup save {file}"));
    file
}

#[test]
fn a_backup_answers_as_its_cluster_did_and_needs_none() {
    let mut cluster = Cluster::start(1);
    for line in ["put a/x 1", "put a/y/1 2", "put a/y/2 3", "put a/z 4 --ttl 1h", "put ab 5"] {
        output_of(&cluster, line);
    }
    let old = save(&cluster, "old");
    let lines = [
        "get a/x",
        "get a/z --output json",
        "get a/ --prefix",
        "ls",
        "ls a/ --folders --output json",
        "export a/ --strip-prefix",
    ];
    let answers = lines.map(|line| output_of(&cluster, line));
    output_of(&cluster, "put a/x 9");
    output_of(&cluster, "del a/y/1");
    let changes = output_of(&cluster, "diff a/ --from 6");
    assert_eq!(output_of(&cluster, &format!("diff a/ --from {old}")), changes);
    let new = save(&cluster, "new");

    cluster.kill9(0);
    assert_eq!(lines.map(|line| output_of(&cluster, &format!("{line} --from {old}"))), answers);
    assert_eq!(output_of(&cluster, &format!("diff a/ --from {old} --to {new}")), changes);
    fails(&mut client(&cluster, &["get", "a", "--from", &old]), 3, &["key not found"]);
}

#[test]
fn the_error_of_a_compacted_undo_has_the_command_that_takes_the_keys_from_the_archive() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &["--backup-recipient", &recipient()]);
    fill(&cluster, "app/", 300);
    output_of(&cluster, "put app/session old --ttl 1h");
    let (before, state) = (put_archived(&cluster, "other", "old"), output_of(&cluster, "get app/0 --prefix"));
    output_of(&cluster, "del app/ --prefix");
    output_of(&cluster, "put app/new 1");
    output_of(&cluster, "put app/lock 1 --ttl 1h");
    let last = put_archived(&cluster, "other", "new");
    output_of(&cluster, &format!("compact {last}"));
    wait_archived(&cluster);

    let command =
        format!("undo --prefix=app/ --from {} --to {before} --identity", archive(&cluster).display());
    refused(&cluster, &format!("undo app/ --to {before}"), &[&format!("vaultdb {command} KEY-FILE")]);
    // The changes after a `--from` that is compacted cannot be kept, so the advice must not write.
    let careful = format!("{command} KEY-FILE --dry-run");
    refused(
        &cluster,
        &format!("undo app/ --to {before} --from {}", before + 1),
        &[&careful, "all later changes"],
    );
    assert!(
        output_of(&cluster, &format!("{command} {KEY_FILE} --dry-run --skip-leased")).contains("301 keys")
    );
    assert_eq!(output_of(&cluster, "ls"), "app/lock\napp/new\nother");
    let report = undo_in_parts(&cluster, &format!("{command} {KEY_FILE} --skip-leased"));
    assert!(report.contains("left alone: 2 keys") && report.contains("done: 301 keys"), "{report}");
    assert_eq!(output_of(&cluster, "get app/0 --prefix"), state);
    assert_eq!(
        ["other", "app/new", "app/session"].map(|key| cluster.must_get(0, key)),
        [Some("new".into()), None, None]
    );

    output_of(&cluster, report.split_once("to revert: vaultdb ").unwrap().1.trim_end());
    assert_eq!(output_of(&cluster, "ls"), "app/lock\napp/new\nother");
}

#[test]
fn an_undo_keeps_a_later_write_and_resumes_where_it_stopped() {
    let cluster = Cluster::start(1);
    fill(&cluster, "app/", 300);
    let file = save(&cluster, "backup");
    output_of(&cluster, "del app/ --prefix");
    let listed = cluster.must_put(0, "other", "");
    cluster.must_put(0, "app/0200", "later");
    let undo = format!("undo --prefix=app/ --from={file} --keep-after={listed}");
    refused(&cluster, &undo, &["part 2", "app/0200 was changed", &undo]);
    assert_eq!(cluster.must_get(0, "app/0200").as_deref(), Some("later"));

    output_of(&cluster, "del app/0200");
    let report: Value =
        serde_json::from_str(&undo_in_parts(&cluster, &format!("{undo} --output json"))).unwrap();
    assert_eq!(
        (report["already_undone"].as_u64(), report["revert"]["to"].as_u64()),
        (Some(128), Some(listed))
    );
    assert!(output_of(&cluster, &format!("diff --from {file} app/")).starts_with("0 keys"));
}

#[test]
fn the_largest_values_and_one_key_return_within_a_quota() {
    let cluster = Cluster::start(1);
    for key in ["a/1", "a/2", "a/3", "a/30"] {
        succeeds(client(&cluster, &["put", key, "-"]).stdin(input(vec![1; 1536 << 10])));
    }
    let file = save(&cluster, "backup");
    output_of(&cluster, "del a/ --prefix");
    output_of(&cluster, &format!("undo --key a/3 --from {file}"));
    assert_eq!(output_of(&cluster, "ls"), "a/3");
    fill(&cluster, "a/z", 200);
    output_of(&cluster, "quota set a/ --keys 3");
    let resumed = format!("undo a/ --from {file} --keep-after {}", cluster.status(0).revision());
    for line in [&format!("undo a/ --from {file}"), &resumed] {
        refused(&cluster, line, &["not applied", "quota"]);
    }
    assert_eq!(output_of(&cluster, "ls").lines().count(), 201);
    output_of(&cluster, "quota set a/ --keys 4");
    undo_in_parts(&cluster, &format!("undo a/ --from {file}"));
    assert!(output_of(&cluster, &format!("diff --from {file}")).starts_with("0 keys"));
}

#[test]
fn the_undo_of_one_key_and_its_revert_leave_longer_keys_alone() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "shop", "good");
    let file = save(&cluster, "backup");
    let spoiled = cluster.must_put(0, "shop", "bad");
    cluster.must_put(0, "shop2", "later");
    let report = output_of(&cluster, &format!("undo --key shop --from {file} --keep-after {spoiled}"));
    let values = || ["shop", "shop2"].map(|key| cluster.must_get(0, key).unwrap());
    assert_eq!(values(), ["good", "later"]);
    output_of(&cluster, report.split_once("to revert: vaultdb ").unwrap().1);
    assert_eq!(values(), ["bad", "later"]);
    output_of(&cluster, &format!("undo --key shop --to {}", spoiled - 1));
    assert_eq!(values(), ["good", "later"]);
}

#[test]
fn the_undo_of_one_key_and_its_revert_need_only_the_right_to_that_key() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    succeeds(client(&cluster, &["user", "add", "ada"]).stdin(input("secret")));
    for line in ["role add one", "role grant one readwrite --key shop", "user grant ada one", "put shop good"]
    {
        output_of(&cluster, line);
    }
    let file = save(&cluster, "backup");
    output_of(&cluster, "del shop");
    let as_ada = |line: &str| {
        let mut command = client(&cluster, &Vec::from_iter(line.split_whitespace()));
        String::from_utf8(succeeds(command.args(["--user=ada", "--password-file=-"]).stdin(input("secret"))))
            .unwrap()
    };
    let report = as_ada(&format!("undo --key shop --from {file}"));
    assert_eq!(cluster.must_get(0, "shop").as_deref(), Some("good"));
    as_ada(report.split_once("to revert: vaultdb ").unwrap().1);
    assert_eq!(cluster.must_get(0, "shop"), None);
}

#[test]
fn the_largest_value_of_control_characters_returns() {
    let env = vec![("VAULTDB_VALUE_BYTES_MAX", "16MiB".into())];
    let cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(1) });
    let zeros = "\0".repeat(16 << 20);
    cluster.must_put(0, "zeros", &zeros);
    let file = save(&cluster, "backup");
    output_of(&cluster, "del zeros");
    output_of(&cluster, &format!("undo --key zeros --from {file}"));
    assert!(cluster.must_get(0, "zeros") == Some(zeros));
}

#[test]
fn a_damaged_or_foreign_source_changes_nothing() {
    let [cluster, other] = [(); 2].map(|()| Cluster::start(1));
    fill(&other, "z/", 2_000);
    other.must_put(0, "a/1", "foreign");
    let (file, revision) = (save(&other, "backup"), cluster.must_put(0, "a/1", "own"));
    let id = other.status(0).0["cluster"]["id"].as_str().unwrap().to_owned();
    refused(&cluster, &format!("undo a/ --from {file}"), &[&format!("--cluster {id}")]);
    let whole = fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() - 500] ^= 1;
    for bad in [&whole[..whole.len() - 50], &flipped, b"a/1,text\n", b""] {
        let path = cluster.dir().join("bad");
        fs::write(&path, bad).unwrap();
        refused(&cluster, &format!("undo a/ --cluster {id} --from {}", path.display()), &["bad"]);
    }
    assert_eq!(cluster.status(0).revision(), revision);
    output_of(&cluster, &format!("undo a/ --from {file} --cluster {id}"));
    assert_eq!(cluster.must_get(0, "a/1").as_deref(), Some("foreign"));
}

#[test]
fn a_full_backup_of_an_archive_is_compressed_and_also_serves_as_a_file() {
    let mut cluster = prepare();
    start_archiving(&mut cluster, &[]);
    cluster.must_put(0, "text", &"and again.".repeat(50_000));
    let report = output_of(&cluster, &format!("backup save {}/", archive(&cluster).display()));
    let object = report.split_once(" is saved").unwrap().0.trim_start_matches("file://");
    assert!(fs::metadata(object).unwrap().len() < 10_000);
    assert!(output_of(&cluster, &format!("backup verify {object}")).contains("intact"));
    assert_eq!(output_of(&cluster, &format!("get text --from {object}")).len(), 500_000);
}

#[test]
fn the_moment_to_keep_is_fixed_before_the_source_is_read() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "a/old", "good");
    let file = save(&cluster, "backup");
    cluster.must_put(0, "a/old", "bad");
    let (source, mut pipe) = std::io::pipe().unwrap();
    let mut command = client(&cluster, &["undo", "a/", "--from", "-", "--keep-after", "now"]);
    command.stdin(source);
    let mut undo = Running::start(command);
    undo.line_with("is revision");
    cluster.must_put(0, "a/new", "later");
    pipe.write_all(&fs::read(file).unwrap()).unwrap();
    drop(pipe);
    assert_eq!(undo.exit_code(), Some(0));
    assert_eq!(["a/old", "a/new"].map(|key| cluster.must_get(0, key).unwrap()), ["good", "later"]);
}

#[test]
fn a_snapshot_of_etcd_that_contradicts_the_cluster_must_be_asked_for() {
    let [cluster, other] = [(); 2].map(|()| Cluster::start(1));
    let [own, foreign] = [(&cluster, "own"), (&other, "foreign")].map(|(cluster, value)| {
        cluster.must_put(0, "a/1", value);
        let file = cluster.dir().join("snapshot.db");
        output_of(cluster, &format!("backup save --format etcd {}", file.display()));
        format!("undo a/ --from {}", file.display())
    });
    refused(&cluster, &foreign, &["a/1 differs", "--cluster any"]);
    assert_eq!(cluster.must_get(0, "a/1").unwrap(), "own");
    output_of(&cluster, &format!("{foreign} --cluster any"));
    assert_eq!(cluster.must_get(0, "a/1").unwrap(), "foreign");
    refused(&cluster, &own, &["no cluster id", "--yes"]);
    fails(client(&cluster, &Vec::from_iter(own.split(' '))).arg("--yes"), 0, &["no cluster id"]);
    assert_eq!(cluster.must_get(0, "a/1").unwrap(), "own");
}
