//! `vaultdb export` and `vaultdb import`: copies, interruptions, closed pipes, and the commands in docs/develop/import.md.

use std::fs;
use std::io::Read;
use std::process::{Child, Stdio};

use serde_json::{json, Value};

use crate::support::commands::{client, fails, input, output_of, succeeds, without_marks};
use crate::support::page::{can_walk, page, walk};
use crate::support::{Cluster, Plan, Request};

/// Several pages of an export, several chunks of an import, and more than a pipe holds.
const KEYS: usize = 5_000;

fn key(number: usize) -> String {
    format!("key/{number:040}")
}

fn rows(value: &str) -> String {
    (0..KEYS).map(|number| format!("{},{value}\n", key(number))).collect()
}

fn stream(cluster: &Cluster) -> String {
    let answer = cluster.ask(0, &Request::get("/v1/kv").header("Accept", "application/x-ndjson"));
    assert_eq!(answer.status, 200);
    answer.text()
}

fn pairs(cluster: &Cluster) -> Vec<String> {
    stream(cluster).lines().map(|line| line.rsplit_once(",\"revision\"").unwrap().0.to_owned()).collect()
}

fn spawn(cluster: &Cluster, args: &[&str]) -> Child {
    client(cluster, args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

#[test]
fn export_piped_to_import_copies_every_byte() {
    let source = Cluster::start(1);
    let target = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    succeeds(client(&source, &["import", "-"]).stdin(input(rows("é"))));
    let all: Vec<u8> = (0..=255).collect();
    let odd =
        [(".", all.clone()), ("..", vec![0; 1536 << 10]), ("a//b", vec![]), ("%00%FF", all.repeat(4_096))];
    for (key, value) in &odd {
        assert_eq!(source.ask(0, &Request::put(format!("/v1/kv/{key}"), value.clone())).status, 200);
    }
    let mut export = spawn(&source, &["export"]);
    let printed = succeeds(client(&target, &["import"]).stdin(export.stdout.take().unwrap()));
    assert!(export.wait().unwrap().success());
    assert_eq!(String::from_utf8(printed).unwrap(), format!("imported {} keys\n", KEYS + odd.len()));
    assert!(pairs(&source) == pairs(&target));
    assert!(without_marks(&output_of(&target, "export")) == stream(&target).trim_end());
    let listed: Value =
        serde_json::from_slice(&succeeds(&mut client(&target, &["ls", "key/", "--output=json"]))).unwrap();
    assert_eq!(listed["items"].as_array().unwrap().len(), KEYS);
}

#[test]
fn the_last_value_of_a_key_wins() {
    let cluster = Cluster::start(1);
    // Binary values and text take different routes.
    let lines = (1..=KEYS).map(|n| {
        format!("{{\"key\":\"k\",\"value_base64\":\"/w==\"}}\n{{\"key\":\"k\",\"value\":\"{n}\"}}\n")
    });
    succeeds(client(&cluster, &["import"]).stdin(input(lines.collect::<String>())));
    assert_eq!(cluster.must_get(0, "k"), Some(KEYS.to_string()));
}

#[test]
fn an_export_outlasts_a_restart_but_one_that_is_cut_off_fails_and_so_does_its_import() {
    let mut cluster = Cluster::start(1);
    succeeds(client(&cluster, &["import"]).stdin(input(rows("v"))));
    for (command, code) in [("ls", 0), ("export", 1)] {
        let mut child = spawn(&cluster, &[command]);
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        assert_eq!((output.status.code(), output.stderr.is_empty()), (Some(code), code == 0), "{output:?}");
    }

    // Each waits for its reader, in the middle of the keys.
    let [mut killed, resumed, orphaned] = [(); 3].map(|()| {
        let mut export = spawn(&cluster, &["export"]);
        export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        export
    });
    killed.kill().unwrap();
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_formed();
    let newer = cluster.must_put(0, &key(KEYS - 1), "newer");
    let output = resumed.wait_with_output().unwrap();
    let exported = String::from_utf8(output.stdout).unwrap();
    assert_eq!((output.status.code(), exported.lines().count()), (Some(0), KEYS));
    assert!(!exported.contains("newer"));

    succeeds(&mut client(&cluster, &["compact", &newer.to_string()]));
    let file = cluster.dir().join("export");
    for (export, code, reason) in [(killed, None, "cut off"), (orphaned, Some(1), "the export is incomplete")]
    {
        let output = export.wait_with_output().unwrap();
        assert_eq!(output.status.code(), code);
        let exported = [b"{", &output.stdout[..]].concat();
        fs::write(&file, &exported).unwrap();
        fails(client(&cluster, &["import"]).arg(&file), 1, &[reason, "Nothing was imported"]);
        fails(client(&cluster, &["import"]).stdin(input(exported)), 1, &[reason]);
    }
}

#[test]
fn a_stopped_export_prunes_nothing_and_a_whole_one_does() {
    let cluster = Cluster::start(1);
    succeeds(client(&cluster, &["import"]).stdin(input(rows("1"))));
    for format in ["ndjson", "csv", "env", "json"] {
        let export = ["export", "key/", "--format", format];
        let prune = |text: &[u8]| {
            let mut command = client(&cluster, &["import", "--prune=key/"]);
            command.stdin(input(text));
            command
        };
        let whole = client(&cluster, &export).output().unwrap().stdout;
        let mut running = spawn(&cluster, &export);
        let mut stopped = vec![0; 1_000];
        running.stdout.as_mut().unwrap().read_exact(&mut stopped).unwrap();
        running.kill().unwrap();
        stopped.extend(running.wait_with_output().unwrap().stdout);
        let whole_lines = &stopped[..=stopped.iter().rposition(|byte| *byte == b'\n').unwrap()];
        cluster.must_put(0, "key/new", "1");
        for part in [&stopped[..], whole_lines] {
            fails(&mut prune(part), 1, &["Nothing was imported"]);
        }
        fails(&mut prune(b""), 1, &["no key"]);
        fails(prune(whole_lines).arg("--partial"), 2, &["--prune"]);
        assert_eq!(pairs(&cluster).len(), KEYS + 1, "{format}");
        succeeds(&mut prune(&whole));
        assert_eq!(pairs(&cluster).len(), KEYS, "{format}");
    }
}

#[test]
fn an_error_response_or_a_doubtful_prefix_prunes_only_on_request() {
    let cluster = Cluster::start(1);
    let import = |flags: &str, text: &str| {
        let mut command = client(&cluster, &["import"]);
        command.args(flags.split(' ')).stdin(input(text));
        command
    };
    succeeds(&mut import("-", "app/a=1\napp/b=2\napple/c=3"));
    let before = stream(&cluster);
    for (flags, text, code, flag) in [
        ("--add-prefix app/ --prune", r#"{"error":"permission denied","code":7}"#, 1, "--yes"),
        ("--add-prefix app/ --prune --flatten", r#"{"errors":["permission denied"]}"#, 1, "--yes"),
        ("--prune --all --flatten", "404: Not Found", 1, "--yes"),
        ("--add-prefix app/ --prune --flatten", "upstream connect error: reset", 1, "--yes"),
        ("--add-prefix / --prune", "a=1", 1, "only a /"),
        ("--add-prefix app --prune", "a=1", 1, "--yes"),
        ("--prune=app", "app/a=1", 1, "--yes"),
        ("--prune --yes", "app/a=1", 2, "--all"),
        ("--prune=", "app/a=1", 2, "--all"),
        ("--prune=app/ --all", "app/a=1", 2, "not both"),
        ("--add-prefix=", "a=1", 2, "it is empty"),
    ] {
        fails(&mut import(flags, text), code, &[flag]);
    }
    assert_eq!(stream(&cluster), before);
    for (flags, text, keys) in [
        ("--add-prefix app/ --prune", "a=1\nstatus=open", "app/a\napp/status\napple/c"),
        ("--prune=app --yes", "app/a=1", "app/a"),
        ("--prune --all", "b=2", "b"),
    ] {
        // With --yes, the doubt is still printed.
        assert!(import(flags, text).output().unwrap().status.success(), "{flags}");
        assert_eq!(output_of(&cluster, "ls"), keys);
    }
}

#[test]
fn an_import_that_is_run_again_writes_every_key() {
    let cluster = Cluster::start(1);
    let file = cluster.dir().join("keys.csv");
    let last_line = format!("line {}", KEYS + 1);
    fs::write(&file, rows("a") + "malformed").unwrap();
    fails(client(&cluster, &["import"]).arg(&file), 1, &[&last_line, "Nothing was imported"]);
    assert_eq!(stream(&cluster), "");

    fs::write(&file, rows("a") + "last," + &"x".repeat((1536 << 10) + 1)).unwrap();
    fails(client(&cluster, &["import"]).arg(&file), 1, &[&last_line, "value_too_large"]);
    succeeds(&mut client(&cluster, &["del", "--prefix", "key/"]));
    fs::write(&file, rows("a") + "last,corrected").unwrap();
    succeeds(client(&cluster, &["import"]).arg(&file));
    assert_eq!(pairs(&cluster).len(), KEYS + 1);
}

#[test]
fn an_added_prefix_counts_as_part_of_the_key() {
    let cluster = Cluster::start(1);
    let import = |prefix: &str| {
        let mut command = client(&cluster, &["import", "--add-prefix", prefix]);
        command.stdin(input("a=1\nbb=2\n"));
        command
    };
    fails(&mut import(&"p".repeat(4_095)), 1, &["line 2", "Nothing was imported"]);
    succeeds(&mut import("app/"));
    assert_eq!(pairs(&cluster), [r#"{"key":"app/a","value":"1""#, r#"{"key":"app/bb","value":"2""#]);
}

#[test]
fn the_import_pages_work_to_the_letter() {
    if can_walk() {
        let mut cluster = Cluster::start(1);
        let other = Cluster::start_plan(&Plan::nodes(1));
        walk(&mut cluster, &page("docs/develop/import.md").replace(":11001", &other.join_flag(0)));
        walk(&mut cluster, &page("docs/reference/import-formats.md"));
    }
}

#[test]
fn a_faulty_pipe_and_a_dry_run_write_nothing() {
    let cluster = Cluster::start(1);
    let import = |flags: &[&str], text: &str| {
        let mut command = client(&cluster, &["import"]);
        command.args(flags).stdin(input(text));
        command
    };
    fails(&mut import(&[], &(rows("a") + "malformed")), 1, &["line 5001", "Nothing was imported"]);
    assert_eq!(stream(&cluster), "");

    // All on one line, so only their order tells which value is the last.
    succeeds(&mut import(
        &[],
        r#"[{"key":"a","value_base64":"/w=="},{"key":"a","value":1},{"key":"b","value":2}]"#,
    ));
    let before = stream(&cluster);
    let printed = succeeds(&mut import(&["--dry-run", "--output=json"], "a=0\nb=0\nc=0\na=1\n"));
    let report: Value = serde_json::from_slice(&printed).unwrap();
    assert_eq!(
        json!(["format", "new", "changed", "equal"].map(|name| &report[name])),
        json!(["env", 1, 1, 1])
    );
    let change = &report["changes"][0];
    assert_eq!([&change["key"], &change["before"]["value"], &change["after"]["value"]], ["b", "2", "0"]);
    assert_eq!(stream(&cluster), before);

    let missing = cluster.dir().join("missing");
    let large = format!("c,{}\n", "3".repeat(1 << 20)).repeat(17);
    fails(import(&[], &large).env("TMPDIR", &missing), 1, &["set TMPDIR", "Nothing was imported"]);
    fails(import(&[], &(rows("a") + "malformed")).env("TMPDIR", &missing), 1, &["Nothing was imported"]);
    assert_eq!(stream(&cluster), before);
    succeeds(import(&[], "c,3").env("TMPDIR", &missing));
    assert_eq!(cluster.must_get(0, "c").as_deref(), Some("3"));

    cluster.must_put(0, "d%FF", "4");
    fails(&mut client(&cluster, &["export", "--format=csv"]), 1, &[r#"key "d\xff""#, "--format ndjson"]);
}
