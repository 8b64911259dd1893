//! What commands show on a pseudo-terminal, and what they write to a pipe in its place.

use std::process::Command;

use serde_json::Value;

use crate::support::commands::{client, input, succeeds, variables};
use crate::support::{can_run, Cluster};

/// Sets the title, clears the screen with a C1 control, and reverses what follows.
const HOSTILE: &str = "\x1b]0;title\x07\u{9b}2J\u{202e}txt";

fn start() -> Option<Cluster> {
    can_run(&["script"]).then(|| Cluster::start(1))
}

/// Runs a line of the shell in a terminal, and types `typed`. Returns the exit code and all that the terminal got.
fn on_terminal(cluster: &Cluster, line: &str, typed: &str) -> (i32, String) {
    let output = Command::new("script")
        .args(["--quiet", "--return", "--command", line, "/dev/null"])
        .env_clear()
        .envs(variables(cluster))
        .envs([
            ("V", env!("CARGO_BIN_EXE_vaultdb")),
            ("SHELL", "/bin/sh"),
            ("TERM", "xterm"),
            ("NO_COLOR", "1"),
        ])
        .current_dir(cluster.dir())
        .stdin(input(typed))
        .output()
        .unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap().replace("\r\n", "\n"))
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
        "undo --prefix '' --to 3 --dry-run",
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
