//! What commands show on a pseudo-terminal, and what they write to a pipe in its place.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, input, output_of, succeeds, variables};
use crate::support::{can_run, eventually, Cluster, Request};

/// Sets the title, clears the screen with a C1 control, and reverses what follows.
const HOSTILE: &str = "\x1b]0;title\x07\u{9b}2J\u{202e}txt";

fn start() -> Option<Cluster> {
    can_run(&["script"]).then(|| Cluster::start(1))
}

fn terminal(cluster: &Cluster, line: &str) -> Command {
    let mut script = Command::new("script");
    script
        .args(["--quiet", "--return", "--command", line, "/dev/null"])
        .env_clear()
        .envs(variables(cluster))
        .envs([
            ("V", env!("CARGO_BIN_EXE_vaultdb")),
            ("SHELL", "/bin/sh"),
            ("TERM", "xterm"),
            ("NO_COLOR", "1"),
        ])
        .current_dir(cluster.dir());
    script
}

/// Runs a line of the shell in a terminal, and types `typed`. Returns the exit code and all that the terminal got.
fn on_terminal(cluster: &Cluster, line: &str, typed: &str) -> (i32, String) {
    let output = terminal(cluster, line).stdin(input(typed)).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap().replace("\r\n", "\n"))
}

/// Like [`on_terminal`], but calls `meanwhile` while the command waits at its question, and then types yes.
fn confirm_after(cluster: &Cluster, line: &str, meanwhile: impl FnOnce()) -> (i32, String) {
    let screen = cluster.dir().join("screen");
    let shown = || fs::read_to_string(&screen).unwrap();
    let mut asking =
        terminal(cluster, line).stdin(Stdio::piped()).stdout(File::create(&screen).unwrap()).spawn().unwrap();
    eventually("the command asks", FORM_LIMIT, || {
        shown().contains("Type yes").then_some(()).ok_or_else(shown)
    });
    meanwhile();
    asking.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    (asking.wait().unwrap().code().unwrap(), shown())
}

fn in_pipe(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(succeeds(&mut client(cluster, &line.split(' ').collect::<Vec<_>>()))).unwrap()
}

#[test]
fn no_command_passes_control_or_direction_characters_to_a_terminal() {
    let Some(cluster) = start() else { return };
    let long = format!("{HOSTILE}\n{}{HOSTILE}", "x".repeat(2_000));
    for (key, value) in [("k", "first"), ("k", &long), ("k", HOSTILE), ("\u{202e}txt", "\u{2066}")] {
        succeeds(&mut client(&cluster, &["put", key, value]));
    }
    succeeds(&mut client(&cluster, &["put", HOSTILE, HOSTILE, "--ttl", "1h"]));
    std::fs::write(cluster.dir().join("bad.json"), format!("{{{}:1}}", Value::from(HOSTILE))).unwrap();
    std::fs::write(cluster.dir().join("get.json"), r#"{"then":[{"get":{"prefix":""}}]}"#).unwrap();
    for command in [
        "get k",
        "get --prefix ''",
        "ls",
        "du",
        "export",
        "history k",
        "history k --lines",
        "diff --from 2",
        "diff --from 3",
        "undo --all --skip-leased --to 3 --dry-run",
        "watch --since 1 --before --count 5",
        "lease list",
        "txn bad.json",
        "txn get.json",
    ] {
        for output in ["text", "json"] {
            let (code, shown) = on_terminal(&cluster, &format!("$V {command} --output {output}"), "");
            let is_raw = |c: char| (c.is_control() && c != '\n') || ['\u{202e}', '\u{2066}'].contains(&c);
            assert!(!shown.contains(is_raw) && shown.contains("title"), "{command} as {output}: {shown:?}");
            assert_eq!(code, i32::from(command == "txn bad.json"), "{command}: {shown}");
        }
    }
    let (_, shown) = on_terminal(&cluster, "$V get k", "");
    assert!(shown.starts_with("\\x1b]0;title\\x07\\u009b2J\\u202etxt\nvaultdb: some characters"), "{shown}");
    let (_, json) = on_terminal(&cluster, "$V get k --output json", "");
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["value"], HOSTILE);
    assert_eq!(in_pipe(&cluster, "get k"), HOSTILE);
    assert!(in_pipe(&cluster, "ls").ends_with("\nk\n\u{202e}txt\n"));
}

#[test]
fn a_diff_shows_the_change_at_the_end_of_a_long_value() {
    let Some(cluster) = start() else { return };
    let config = |port: u16| format!(r#"{{"text":"{}","port":{port}}}"#, "x".repeat(1_600));
    for (key, value) in [("json", &*config(80)), ("space", "a"), ("json", &config(443)), ("space", "a ")] {
        cluster.must_put(0, key, value);
    }
    let text = format!("  \"text\": \"{}…", "x".repeat(149));
    let json = format!("    (formatted as JSON)\n      {{\n      {text}\n    -   \"port\": 80\n    +   \"port\": 443\n      }}\n");
    let summary = "2 keys, from revision 3 to 5\n";
    let lines = format!("~ json\n{json}~ space\n    - a\n    + a·\n{summary}");
    assert_eq!(on_terminal(&cluster, "$V diff --from 3", ""), (0, lines.clone()));
    assert_eq!(in_pipe(&cluster, "diff --from 3 --lines"), lines);
    assert!(on_terminal(&cluster, "NO_COLOR= $V diff --from 3", "").1.contains("\x1b[32m443\x1b[0m"));

    // The lines that begin with a sign are those of release 0.3.0.
    let cut = &config(80)[..1_000];
    let sides = format!("- json = {cut}… (1621 bytes)\n+ json = {cut}… (1622 bytes)\n");
    assert_eq!(
        in_pipe(&cluster, "diff --from 3"),
        format!("{sides}{json}- space = a\n+ space = a \n{summary}")
    );

    let (code, shown) = on_terminal(&cluster, "$V undo --prefix json --to 3", "no\n");
    assert!(code == 1 && shown.contains("+   \"port\": 80\n") && shown.contains("not confirmed"), "{shown}");
}

#[test]
fn removing_a_member_needs_a_yes() {
    let Some(cluster) = start() else { return };
    for (flag, typed, expected) in
        [("", "no\n", "not confirmed"), ("", "yes\n", "not applied"), ("--yes", "", "not applied")]
    {
        let (code, shown) = on_terminal(&cluster, &format!("$V members remove nobody {flag}"), typed);
        assert!(code == 1 && shown.contains(expected), "{shown}");
        assert_eq!(shown.contains("Type yes to remove nobody"), flag.is_empty(), "{shown}");
    }
}

#[test]
fn an_undo_from_standard_input_is_not_applied_without_a_yes() {
    let Some(cluster) = start() else { return };
    assert_eq!(on_terminal(&cluster, "$V put a/1 old && $V backup save saved && $V put a/1 new", "").0, 0);
    for (flag, code, value) in [("", 2, "new"), ("--dry-run", 0, "new"), ("--yes", 0, "old")] {
        let (exit_code, shown) = on_terminal(&cluster, &format!("$V undo a/ --from - {flag} <saved"), "");
        assert_eq!((exit_code, cluster.must_get(0, "a/1").as_deref()), (code, Some(value)), "{shown}");
    }
}

/// The target lacks a slash, so the command asks between its check and its first batch.
const ASKING_MOVE: &str = "$V mv --prefix a/ b --skip-leased";

/// Fills `a/` with 400 keys, and with leased ones that sort before them.
fn fill_folder(cluster: &Cluster, leased: usize) {
    let pairs: String = (100..500).map(|number| format!("a/n{number}=1\n")).collect();
    succeeds(client(cluster, &["import", "--format", "env"]).stdin(input(pairs)));
    for number in 0..leased {
        put_leased(cluster, &format!("a/lock{number}"));
    }
}

fn put_leased(cluster: &Cluster, key: &str) {
    assert_eq!(cluster.ask(0, &Request::put(format!("/v1/kv/{key}?ttl=1h"), "1")).status, 200);
}

#[test]
fn an_overtaken_move_changes_nothing_whatever_the_number_of_leased_keys() {
    for leased in [0, 1, 127, 128, 129] {
        let Some(cluster) = start() else { return };
        fill_folder(&cluster, leased);
        let (code, shown) = confirm_after(&cluster, ASKING_MOVE, || {
            let first_keys = ["mv --prefix a/n1 c/n1", "mv --prefix a/n2 c/n2"];
            for command in first_keys {
                output_of(&cluster, command);
            }
        });
        assert!(code == 1 && shown.contains("nothing was moved"), "{leased} leased keys: {shown}");
        assert_eq!(output_of(&cluster, "ls a/n").lines().count(), 200);
    }
}

#[test]
fn a_move_changes_nothing_if_its_first_keys_were_created_again() {
    let Some(cluster) = start() else { return };
    fill_folder(&cluster, 1);
    let (code, shown) = confirm_after(&cluster, ASKING_MOVE, || {
        output_of(&cluster, "mv --prefix a/n c/n");
        output_of(&cluster, "cp --prefix c/n a/n");
    });
    assert!(code == 1 && shown.contains("nothing was moved"), "{shown}");
}

/// After the compaction, the node cannot tell a leased key that was created again from a new one.
#[test]
fn a_move_does_not_take_a_recreated_leased_key_for_another_move() {
    let Some(cluster) = start() else { return };
    fill_folder(&cluster, 200);
    let (_, shown) = confirm_after(&cluster, ASKING_MOVE, || {
        output_of(&cluster, "del a/lock0");
        put_leased(&cluster, "a/lock0");
        output_of(&cluster, &format!("compact {}", cluster.must_put(0, "later", "")));
    });
    assert!(shown.contains("moved 400 keys"), "{shown}");
}

#[test]
fn a_move_reports_a_new_key_behind_a_page_of_leased_ones() {
    let Some(cluster) = start() else { return };
    fill_folder(&cluster, 1_100);
    let (code, shown) = confirm_after(&cluster, ASKING_MOVE, || {
        cluster.must_put(0, "a/new", "1");
    });
    assert!(code == 0 && shown.contains("are still at the source"), "{shown}");
}

#[test]
fn an_undo_whose_state_is_compacted_meanwhile_advises_a_backup() {
    let Some(cluster) = start() else { return };
    let to = cluster.must_put(0, "a/1", "old");
    cluster.must_put(0, "a/1", "new");
    let (code, shown) = confirm_after(&cluster, &format!("$V undo a/ --to {to}"), || {
        output_of(&cluster, &format!("compact {}", cluster.must_put(0, "later", "")));
    });
    assert!(code == 1 && shown.contains("vaultdb undo --prefix=a/ --from BACKUP --dry-run"), "{shown}");
    assert!(shown.contains(&format!("--from ARCHIVE --to {to} --dry-run")), "{shown}");
}
