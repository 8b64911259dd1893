//! The grant `monitor` shows the cluster, and nothing about its keys.

use crate::core::backup::restore_args;
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, input, succeeds};
use crate::support::{eventually, vaultdb, Cluster, Plan, Request};

fn run(cluster: &Cluster, line: &str) -> String {
    let mut command = client(cluster, &Vec::from_iter(line.split(' ')));
    let printed = succeeds(command.current_dir(cluster.dir()).stdin(input("password")));
    String::from_utf8(printed).unwrap().trim().to_owned()
}

fn get(cluster: &Cluster, bearer: &str, path: &str) -> (u16, String) {
    let answer = cluster.ask(0, &Request::get(path).header("Authorization", &format!("Bearer {bearer}")));
    (answer.status, answer.text())
}

/// Returns a token and the session of a user.
fn add_monitors(cluster: &Cluster) -> [String; 2] {
    eventually("the cluster has version 8", FORM_LIMIT, || {
        let version = cluster.status(0).number("/cluster/version");
        (version >= 8).then_some(()).ok_or(version.to_string())
    });
    for line in ["role add watch", "role grant watch --monitor", "user add ada", "user grant ada watch"] {
        run(cluster, line);
    }
    [run(cluster, "token create prometheus --monitor"), run(cluster, "token user ada --password-file -")]
}

#[track_caller]
fn assert_only_monitor(cluster: &Cluster, bearers: &[String; 2]) {
    let paths =
        ["/metrics", "/v1/cluster", "/v1/members", "/v1/snapshot", "/v1/kv", "/v1/events", "/v1/leases"];
    for bearer in bearers {
        assert_eq!(paths.map(|path| get(cluster, bearer, path).0), [200, 200, 200, 403, 403, 403, 403]);
    }
}

#[test]
fn the_grant_survives_a_restart_and_a_restore_until_it_is_revoked() {
    let mut cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let bearers = add_monitors(&cluster);
    assert_eq!(run(&cluster, "token list"), "prometheus: monitor; never expires");
    assert_eq!(run(&cluster, "role list"), "watch: monitor");
    assert_only_monitor(&cluster, &bearers);

    cluster.terminate(0);
    cluster.restart(0);
    cluster.wait_formed();
    assert_only_monitor(&cluster, &bearers);

    run(&cluster, "backup save saved");
    cluster.kill9(0);
    cluster.wipe(0);
    let secret_flag = cluster.nodes[0].flags[0].clone();
    succeeds(vaultdb().args(restore_args(&cluster, 0, &cluster.dir().join("saved"))).arg(secret_flag));
    cluster.restart(0);
    cluster.wait_formed();
    assert_only_monitor(&cluster, &bearers);

    run(&cluster, "role revoke watch --monitor");
    cluster.terminate(0);
    cluster.restart(0);
    cluster.wait_formed();
    assert_eq!(bearers.map(|bearer| get(&cluster, &bearer, "/metrics").0), [200, 403]);
}

#[test]
fn a_monitor_sees_neither_the_key_of_a_slow_request_nor_the_prefix_of_a_quota() {
    let mut plan = Plan { secure: true, flags: vec!["--enable-fault-injection".into()], ..Plan::nodes(1) };
    plan.env.push(("VAULTDB_SLOW_REQUEST_MS", "50ms".into()));
    let cluster = Cluster::start_plan(&plan);
    let bearers = add_monitors(&cluster);
    let operator = run(&cluster, "token create cron --operator");
    run(&cluster, "quota set confidential/ --keys 10");
    cluster.inject(0, &serde_json::json!({"kind": "fsync_delay", "delay": "100ms", "duration": "5m"}));
    eventually("an operator sees the key and the prefix", FORM_LIMIT, || {
        cluster.must_put(0, "confidential/key", "1");
        let shows = |path| get(&cluster, &operator, path).1.contains("confidential/");
        (shows("/v1/cluster") && shows("/metrics")).then_some(()).ok_or("not yet".into())
    });
    for bearer in &bearers {
        for path in ["/v1/cluster", "/metrics", "/status", "/v1/quotas"] {
            let (status, text) = get(&cluster, bearer, path);
            assert!(status == 200 && !text.contains("confidential"), "{path}: {text}");
        }
    }
}
