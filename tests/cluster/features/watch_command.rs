//! `vaultdb watch PREFIX -- COMMAND`.

use std::fs;

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use vaultdb_kv::limits::VALUE_BYTES_MAX_DEFAULT;

use crate::support::commands::{client, fails, succeeds, Running};
use crate::support::{eventually, Cluster};

const LIMIT: Duration = Duration::from_secs(60);
/// Ends with the test at the latest, which removes the directory.
const UNTIL_GO: &str = r#"while [ -d "$PWD" ] && [ ! -e go ]; do sleep 0.05; done"#;

fn watch(cluster: &Cluster, args: &[&str], script: &str) -> Command {
    let mut command = client(cluster, &["watch"]);
    command.args(args).args(["--", "sh", "-c", script]).current_dir(cluster.dir());
    command
}

#[test]
fn changes_during_a_run_are_gathered_for_later_ones_even_if_it_fails() {
    let cluster = Cluster::start(1);
    let script =
        format!(r#"echo "$VAULT_EVENT $VAULT_KEY $VAULT_REVISION"; {UNTIL_GO}; cat >> events; exit 7"#);
    let mut watcher = Running::start(watch(&cluster, &["app/", "--initial", "--count", "21"], &script));
    assert_eq!(watcher.line(), "start  1");
    for n in 0..20 {
        cluster.must_put(0, "app/a", &n.to_string());
    }
    cluster.delete(0, "app/a", "");
    fs::write(cluster.dir().join("go"), "").unwrap();
    assert_eq!(watcher.exit_code(), Some(7));
    let runs: Vec<String> = watcher.lines.iter().collect();
    assert!(runs.len() < 21 && runs.last().unwrap() == "delete app/a 22", "{runs:?}");
    let events = fs::read_to_string(cluster.dir().join("events")).unwrap();
    let revisions =
        events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["revision"].as_u64());
    assert!(revisions.eq((2..=22).map(Some)), "{events}");
}

#[test]
fn a_signal_reaches_the_command_and_ends_the_watch_but_not_what_earlier_runs_started() {
    let cluster = Cluster::start(1);
    let script = format!("trap 'echo stopped; exit' TERM; echo started; {UNTIL_GO}");
    let mut busy = Running::start(watch(&cluster, &["app/", "--initial"], &script));
    assert_eq!(busy.line(), "started");
    assert_eq!((busy.terminate(), busy.line()), (Some(143), "stopped".into()));

    let script = format!("({UNTIL_GO}; echo survived) & echo $$");
    let mut idle = Running::start(watch(&cluster, &["app/", "--initial"], &script));
    let shell = format!("/proc/{}", idle.line());
    eventually("the run has ended", LIMIT, || {
        (!fs::exists(&shell).unwrap()).then_some(()).ok_or(shell.clone())
    });
    assert_eq!(idle.terminate(), Some(143));
    fs::write(cluster.dir().join("go"), "").unwrap();
    assert_eq!(idle.line(), "survived");
}

#[test]
fn any_key_and_value_can_be_passed_on_and_mistakes_are_named() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "-a%00", &"x".repeat(VALUE_BYTES_MAX_DEFAULT));
    let once = ["", "--since", "1", "--count", "1"];
    assert_eq!(succeeds(&mut watch(&cluster, &once, r#"echo "[$VAULT_KEY]""#)), b"[]\n");
    let event: Value = serde_json::from_slice(&succeeds(&mut watch(&cluster, &once, "cat"))).unwrap();
    assert_eq!(
        (&event["key"], event["value"].as_str().unwrap().len()),
        (&"-a\0".into(), VALUE_BYTES_MAX_DEFAULT)
    );
    fails(&mut watch(&cluster, &once, "exit 5"), 5, &["sh failed with exit code 5 at revision 2"]);
    fails(client(&cluster, &["watch"]).args(once).args(["--", "/no/such"]), 127, &["cannot start /no/such"]);
    fails(&mut client(&cluster, &["watch", "--", "true"]), 2, &["give a prefix before --"]);
    fails(&mut watch(&cluster, &[], "true"), 2, &["give a prefix"]);
    // As in release 0.3.0, this is a prefix.
    assert!(succeeds(client(&cluster, &["watch"]).args(&once[1..]).args(["--", "-a"])).starts_with(b"2 set "));
}
