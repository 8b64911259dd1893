//! `run` and `watch` with several prefixes.

use crate::support::commands::{client, fails, input, output_of, succeeds, Running};
use crate::support::{Cluster, Plan, Request};

#[test]
fn a_later_prefix_overrides_an_earlier_one_and_both_change_in_one_restart() {
    let cluster = Cluster::start(1);
    let set = |pairs: &str| cluster.ask(0, &Request::post("/key", pairs)).ok();
    set(r#"{"all/A": "1", "all/B": "1", "shop/B": "2", "empty/": ""}"#);
    let run = |prefixes: &str, script| {
        let mut command = client(&cluster, &["run"]);
        command.args(prefixes.split(' ')).args(["--", "sh", "-c", script]);
        command
    };
    assert_eq!(succeeds(&mut run("all/ shop/ empty/", "echo $A$B")), b"12\n");
    assert_eq!(succeeds(&mut run("shop/ all/", "echo $A$B")), b"11\n");
    fails(&mut run("all/ shpo/", "true"), 1, &["no key has the prefix shpo/"]);
    fails(&mut run("all/ ", "true"), 2, &["empty"]);

    let running = Running::start(run("--restart all/ shop/", "echo $A$B; exec sleep 600"));
    assert_eq!(running.line(), "12");
    set(r#"{"all/A": "3", "shop/B": "4"}"#);
    assert_eq!(running.line(), "34");
    set(r#"{"shop/A": "5"}"#);
    assert_eq!(running.line(), "54");
}

#[test]
fn a_watch_of_several_prefixes_has_each_of_their_changes_once_and_none_between_them() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let token = output_of(&cluster, "token create reader --read a/ --read c/");
    let since = cluster.status(0).revision();
    // The last change of the first revision is between the prefixes.
    succeeds(client(&cluster, &["txn", "-"]).stdin(input(
        r#"{"then": [{"set": {"key": "a/x/1", "value": "1"}}, {"set": {"key": "b/secret", "value": "1"}}]}"#,
    )));
    cluster.must_put(0, "b/secret", "2");
    cluster.must_put(0, "c/1", "3");
    let watch = |prefixes: &[&str]| {
        let mut command = client(&cluster, &["watch", "--since", &since.to_string(), "--count", "2"]);
        command.args(prefixes).env("VAULTDB_TOKEN", &token);
        command
    };
    let printed = String::from_utf8(succeeds(&mut watch(&["c/", "a/", "a/x/"]))).unwrap();
    assert_eq!(printed, format!("{} set a/x/1 = 1\n{} set c/1 = 3\n", since + 1, since + 3));
    fails(&mut watch(&["a/", "b/"]), 1, &["403"]);

    let with = |count| {
        let prefixes = String::from_iter((0..count).map(|number| format!("&prefix={number}/")));
        cluster.ask(0, &Request::get(format!("/v1/watch?since={since}&until={}{prefixes}", since + 3))).status
    };
    assert_eq!([with(64), with(65)], [200, 400]);
}
