//! The time, author and note of a write, in the history and beyond it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{json, Value};

use crate::core::backup::restore_args;
use crate::support::commands::{client, fails, input, output_of, succeeds};
use crate::support::{eventually, vaultdb, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(60);
/// This would be an element, a formula or a command if a reader took it for more than text.
const NOTE: &str = "=café<b>$(x)";

fn secure(nodes: usize) -> Cluster {
    let env = vec![
        ("VAULTDB_BACKUP_CHANGES_INTERVAL", "50ms".into()),
        ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "100".into()),
        ("VAULTDB_SNAPSHOT_LOGS_TO_KEEP", "10".into()),
    ];
    Cluster::start_plan(&Plan { secure: true, env, ..Plan::nodes(nodes) })
}

fn json_of(command: &mut Command) -> Value {
    serde_json::from_slice(&succeeds(command.args(["--output", "json"]))).unwrap()
}

/// Returns the revision, time, author and note of the newest version.
fn newest(history: &Value) -> Value {
    json!(["revision", "time_ms", "author", "note"].map(|name| &history["versions"][0][name]))
}

fn stored(cluster: &Cluster, node: usize, key: &str) -> Value {
    newest(&cluster.ask(node, &Request::get(format!("/v1/history?key={key}"))).ok())
}

fn compact(cluster: &Cluster) {
    // The changes of the revision that a compaction names stay in the history.
    let revision = cluster.must_put(0, "later", "1");
    output_of(cluster, &format!("compact {revision}"));
}

#[test]
fn every_command_that_writes_keys_takes_a_note() {
    let cluster = Cluster::start(1);
    let txn = r#"{"then": [{"set": {"key": "t/a", "value": "1"}}, {"set": {"key": "t/b", "value": "1"}}]}"#;
    for (line, stdin) in [
        ("put a 1", ""),
        ("put a 2 --ttl 1h", ""),
        ("incr n", ""),
        ("cp n m", ""),
        ("mv m o", ""),
        ("del o", ""),
        ("txn -", txn),
        ("undo t/ --to 1", ""),
        ("import", "i/a=1\n"),
        ("import --changed", "i/a=2\n"),
        ("del --prefix i/", ""),
    ] {
        succeeds(client(&cluster, &[]).args(line.split(' ')).args(["-m", line]).stdin(input(stdin)));
        assert_eq!(cluster.ask(0, &Request::get("/v1/log?limit=1")).ok()["entries"][0]["note"], line);
    }
    assert!(output_of(&cluster, "history n").ends_with("set 1\n    note: incr n"));
    assert_eq!(cluster.ask(0, &Request::get("/v1/history?key=t/b")).ok()["versions"][1]["note"], "txn -");
}

#[test]
fn a_note_is_one_line_of_up_to_200_bytes() {
    let cluster = Cluster::start(1);
    let put = |note: &str| cluster.ask(0, &Request::put("/v1/kv/a", "1").header("Vault-Note", note));
    let longest = "é".repeat(100);
    put(&longest).ok();
    let expected = stored(&cluster, 0, "a");
    assert_eq!(expected[3], longest);
    for note in [&format!("{longest}x"), "", "a\tb", "a\u{9b}b"] {
        assert_eq!(put(note).problem(400, "invalid_parameter")["applied"], "no");
        fails(&mut client(&cluster, &["put", "a", "1", "--message", note]), 2, &["note"]);
    }
    assert_eq!(stored(&cluster, 0, "a"), expected);
}

#[test]
fn the_current_version_keeps_its_author_through_a_compaction_a_restart_and_a_snapshot() {
    let mut cluster = secure(3);
    let token = output_of(&cluster, "token create deploy --write app/");
    // A large value is stored apart from its record.
    for (key, value) in [("app/small", "1".to_owned()), ("app/large", "1".repeat(100_000))] {
        succeeds(client(&cluster, &["put", key, &value, "-m", NOTE]).env("VAULTDB_TOKEN", &token));
    }
    let both = |cluster: &Cluster, node| ["app/small", "app/large"].map(|key| stored(cluster, node, key));
    let expected = both(&cluster, 0);
    assert!(expected.iter().all(|known| known[1].is_u64() && known[2] == "token deploy" && known[3] == NOTE));
    output_of(&cluster, "token revoke deploy");
    compact(&cluster);
    cluster.kill9_all(&[0, 1, 2]);
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_formed();
    (0..250).for_each(|_| _ = cluster.must_put(0, "later", "1"));
    cluster.kill9(2);
    cluster.wipe(2);
    cluster.start_node(2, Some(&cluster.join_flag(0)));
    cluster.wait_formed();
    cluster.wait_converged();
    assert!(cluster.ask(2, &Request::get("/metrics")).text().contains("vaultdb_snapshot_installed_total 1"));
    for node in 0..3 {
        assert_eq!(both(&cluster, node), expected);
    }
    let listed =
        |query| cluster.ask(1, &Request::get(format!("/v1/kv?prefix=app/{query}"))).ok()["items"][1].take();
    assert_eq!(listed("&authors=true")["note"], NOTE);
    assert_eq!(listed(""), json!({ "key": "app/small", "value": "1", "revision": expected[0][0] }));
}

#[test]
fn backups_and_archives_keep_authors_and_notes() {
    let mut cluster = secure(1);
    let path = |name: &str| format!("{}/{name}", cluster.dir().display());
    let (file, bare, archive) = (path("file"), path("bare"), path("archive/"));
    output_of(&cluster, &format!("put app/old 1 -m {NOTE}"));
    compact(&cluster);
    let since = cluster.status(0).revision();
    std::fs::create_dir(&archive).unwrap();
    fails(&mut client(&cluster, &["config", "set", "backup_to", &archive]), 0, &[]);
    let is_archived = |cluster: &Cluster| {
        let list = vaultdb().args(["backup", "list", &archive]).output().unwrap();
        let list = String::from_utf8(list.stdout).unwrap();
        let revision = format!("revision {} ", cluster.status(0).revision());
        list.lines()
            .any(|line| line.contains("restorable") && line.contains(&revision))
            .then_some(())
            .ok_or(list)
    };
    eventually("the full backup is written", LIMIT, || is_archived(&cluster));
    for line in
        ["put app/new 1 -m first", "del app/new -m second", "put app/new 3 -m third", "put other 1 -m other"]
    {
        output_of(&cluster, line);
    }
    let history = json_of(&mut client(&cluster, &["history", "app/new"]))["versions"].take();
    let log = output_of(&cluster, &format!("log app/ --output json --since {since}"));
    let expected = ["app/old", "app/new"].map(|key| stored(&cluster, 0, key));
    eventually("the changes are archived", LIMIT, || is_archived(&cluster));
    fails(&mut client(&cluster, &["backup", "save", &file]), 0, &[]);
    assert!(client(&cluster, &["backup", "save", &bare, "--without-credentials"])
        .output()
        .unwrap()
        .status
        .success());

    let saved = |key, source| json_of(vaultdb().args(["history", key, "--from", source]));
    assert_eq!(saved("app/new", &archive)["versions"], history);
    let archived = vaultdb().args(["log", "app/", "--output", "json", "--from", &archive]).output().unwrap();
    assert_eq!(String::from_utf8(archived.stdout).unwrap().trim_end(), log);
    for source in [&file, &bare, &archive] {
        assert_eq!(["app/old", "app/new"].map(|key| newest(&saved(key, source))), expected, "{source}");
    }

    let secret_flag = cluster.nodes[0].flags[0].clone();
    for source in [&file, &archive] {
        cluster.kill9(0);
        cluster.wipe(0);
        let restored =
            vaultdb().args(restore_args(&cluster, 0, Path::new(source))).arg(&secret_flag).output().unwrap();
        assert!(restored.status.success(), "{restored:?}");
        cluster.restart(0);
        cluster.wait_for_leader(&[0]);
        assert_eq!(["app/old", "app/new"].map(|key| stored(&cluster, 0, key)), expected, "{source}");
    }
}
