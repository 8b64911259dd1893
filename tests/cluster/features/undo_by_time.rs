//! An undo to a time takes back exactly what was written after it, or is refused.

use std::time::Duration;

use serde_json::Value;
use vaultdb_client::Moment;
use vaultdb_kv::unix_ms;

use crate::core::backup::{restore, save};
use crate::faults::recover::recover;
use crate::support::commands::{client, fails, succeeds};
use crate::support::{eventually, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(30);
const HOUR_AHEAD: (&str, &str) = ("VAULT_FAILPOINT", "clock-ahead:3600000");

/// A time after all earlier writes and before all later ones.
fn time_between_writes() -> String {
    let time_ms = unix_ms();
    eventually("the clock goes on", LIMIT, || (unix_ms() > time_ms).then_some(()).ok_or(String::new()));
    Moment::from_unix_ms(time_ms).to_string()
}

fn restart(cluster: &mut Cluster, env: Option<(&'static str, &str)>) {
    cluster.terminate(0);
    cluster.nodes[0].env.retain(|(name, _)| *name != HOUR_AHEAD.0);
    cluster.nodes[0].env.extend(env.map(|(name, value)| (name, value.to_owned())));
    cluster.restart(0);
    cluster.leader();
}

fn undo(cluster: &Cluster, to: &str, flags: &[&str]) -> String {
    let printed = succeeds(client(cluster, &["undo", "--prefix", "app/", "--to", to]).args(flags));
    String::from_utf8(printed).unwrap()
}

fn assert_first_write_is_undone(cluster: &Cluster) {
    cluster.leader();
    let before = time_between_writes();
    cluster.must_put(0, "app/mode", "mistake");
    undo(cluster, &before, &[]);
    assert_eq!(cluster.must_get(0, "app/mode").as_deref(), Some("good"));
}

#[test]
fn a_clock_that_was_ahead_spoils_no_later_time() {
    let mut cluster = Cluster::start(1);
    cluster.must_put(0, "app/mode", "good");
    let early = time_between_writes();
    restart(&mut cluster, Some(HOUR_AHEAD));
    cluster.must_put(0, "other", "any");
    fails(&mut client(&cluster, &["undo", "--all", "--to", &early]), 1, &["clocks", "differ"]);
    restart(&mut cluster, None);
    eventually("the idle leader tells the time", LIMIT, || {
        let answer = cluster.ask(0, &Request::get("/v1/diff?from=0s"));
        (answer.status == 200).then_some(()).ok_or(answer.text())
    });
    let kept = cluster.must_put(0, "app/order", "keep me");
    let before = time_between_writes();
    cluster.must_put(0, "app/mode", "mistake");
    restart(&mut cluster, None);

    fails(&mut client(&cluster, &["undo", "--all", "--to", &early]), 1, &["clock has jumped"]);
    assert!(undo(&cluster, &before, &["--yes"]).contains(&format!(" is revision {kept}\n")));
    assert_eq!(cluster.must_get(0, "app/mode").as_deref(), Some("good"));
    assert_eq!(cluster.must_get(0, "app/order").as_deref(), Some("keep me"));
}

#[test]
fn the_chosen_time_and_revision_are_printed() {
    let cluster = Cluster::start(1);
    let (revision, time) = (cluster.must_put(0, "app/mode", "good"), time_between_writes());
    let time_ms = time.parse::<Moment>().unwrap().unix_ms(0).unwrap();
    for flag in ["--dry-run", "--yes"] {
        let mut command = client(&cluster, &["undo", "--prefix", "app/", "--to", &time, flag]);
        let printed = String::from_utf8(succeeds(command.env("TZ", "UTC"))).unwrap();
        let line =
            format!("{} {}.{:03} +00:00 is revision {revision}", &time[..10], &time[11..19], time_ms % 1_000);
        assert_eq!(printed.lines().next(), Some(line.as_str()));
        let report: Value =
            serde_json::from_str(&undo(&cluster, &time, &[flag, "--output", "json"])).unwrap();
        assert!(report["to"] == revision && report["to_ms"] == time_ms, "{report}");
    }
    fails(&mut client(&cluster, &["undo", "--all", "--to", "26-12-25 21:51:07"]), 2, &["four digits"]);
}

#[test]
fn the_first_write_after_a_restore_or_recovery_can_be_undone() {
    let old = Cluster::start(1);
    old.must_put(0, "app/mode", "good");
    let file = old.dir().join("backup");
    save(&old, 0, &file);
    let mut cluster = Cluster::prepare(&Plan::nodes(1));
    assert!(restore(&cluster, 0, &file).status.success());
    cluster.start_node(0, None);
    assert_first_write_is_undone(&cluster);
    fails(&mut client(&cluster, &["undo", "--all", "--to", "1h"]), 1, &["compacted"]);
    let advice = "expected a time or a revision; give a backup in --from";
    fails(&mut client(&cluster, &["undo", "--all", "--to", "."]), 2, &[advice]);

    cluster.terminate(0);
    succeeds(&mut recover(&cluster, 0, &["--yes"]));
    cluster.restart(0);
    assert_first_write_is_undone(&cluster);
}
