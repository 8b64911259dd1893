//! Locks exclude each other under faults, and leases end neither early nor never.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::core::backup::restore;
use crate::support::commands::{client, input, succeeds};
use crate::support::dice::seed;
use crate::support::lock_holders::{check, Holding, LockHolders, TTL};
use crate::support::page::{can_walk, page, walk};
use crate::support::{eventually, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(90);
/// During and after each fault.
const HOLDINGS_MIN: usize = 3;

/// Waits for new holders that were sure of their lock.
fn wait_progress(holders: &LockHolders) {
    let since = Instant::now();
    eventually("locks change hands", LIMIT, || {
        let count =
            holders.holdings().iter().filter(|held| held.from > since && held.until > held.from).count();
        (count >= HOLDINGS_MIN).then_some(()).ok_or(format!("{count} holders"))
    });
}

/// Lets a fault last until all deadlines that the old leader knows have passed.
fn outlast_ttl(holders: &LockHolders) {
    thread::sleep(TTL);
    wait_progress(holders);
}

fn wait_all_ended(cluster: &Cluster, prefix: &str) {
    eventually("all leases end", LIMIT, || match cluster.ask(0, &Request::get("/v1/leases")).json() {
        page if page["leases"] == json!([]) => Ok(()),
        page => Err(page.to_string()),
    });
    assert_eq!(succeeds(&mut client(cluster, &["ls", prefix])), b"");
}

#[test]
fn a_lock_has_one_holder_under_faults() {
    let mut cluster = Cluster::start_plan(&Plan { links: true, ..Plan::nodes(5) });
    let links = cluster.links.clone().unwrap();
    let holders = LockHolders::start(&cluster, seed());
    let from_leader =
        |cluster: &Cluster| -> Vec<usize> { (0..5).cycle().skip(cluster.leader()).take(5).collect() };
    wait_progress(&holders);

    let nodes = from_leader(&cluster);
    nodes[..2].iter().for_each(|&node| cluster.pause(node));
    outlast_ttl(&holders);
    nodes[..2].iter().for_each(|&node| cluster.resume(node));
    wait_progress(&holders);

    let nodes = from_leader(&cluster);
    links.cut(&nodes[..2], &nodes[2..]);
    outlast_ttl(&holders);
    links.heal();
    wait_progress(&holders);

    let nodes = from_leader(&cluster);
    cluster.kill9_all(&nodes[..2]);
    wait_progress(&holders);
    nodes[..2].iter().for_each(|&node| cluster.restart(node));
    cluster.wait_formed();
    wait_progress(&holders);

    let holdings = holders.stop();
    println!("{} holders", holdings.len());
    check(&holdings).unwrap();
    wait_all_ended(&cluster, "lock/");
}

#[test]
fn keepalives_without_effect_are_found() {
    let env = vec![("VAULT_FAILPOINT", "lease-unrenewed:1".into())];
    let cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(1) });
    let holders = LockHolders::start(&cluster, seed());
    eventually("the check fails", LIMIT, || check(&holders.holdings()).err().ok_or("it passes".into()));
    holders.stop();
}

#[test]
fn the_check_finds_each_kind_of_violation() {
    let start = Instant::now();
    let held = |fence, from: u32, until: u32| Holding {
        lock: 0,
        fence,
        from: start + TTL * from,
        until: start + TTL * until,
        lost: None,
    };
    assert_eq!(check(&[held(5, 0, 2), held(6, 2, 3)]), Ok(()));
    for (other, expected) in [
        (held(5, 2, 3), "same fence"),
        (held(6, 1, 3), "two holders"),
        (held(4, 2, 3), "two holders"),
        (Holding { lost: Some(start + TTL * 3), ..held(6, 2, 4) }, "ended early"),
    ] {
        assert!(check(&[held(5, 0, 2), other]).unwrap_err().starts_with(expected));
    }
}

#[test]
fn leases_survive_restart_and_restore_and_then_expire() {
    const SHORT_TTL: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::start(3);
    let mut restored = Cluster::prepare(&Plan::nodes(1));
    let long = cluster.put(0, "long", "", "ttl=1h").json()["lease"].take();
    let granted = Instant::now();
    assert_eq!(cluster.put(0, "short", "", &format!("ttl={SHORT_TTL:?}")).status, 200);
    let file = cluster.dir().join("backup");
    std::fs::write(&file, cluster.ask(0, &Request::get("/v1/snapshot")).body).unwrap();
    cluster.kill9_all(&[0, 1, 2]);
    let stopped = Instant::now();
    // If the lease was alive at the stop, it gets its full TTL again.
    let earliest_end = if stopped < granted + SHORT_TTL { stopped + SHORT_TTL } else { stopped };

    assert!(restore(&restored, 0, &file).status.success());
    restored.restart(0);
    (0..3).for_each(|node| cluster.restart(node));
    for cluster in [&mut restored, &mut cluster] {
        cluster.wait_formed();
        assert!(cluster.must_get(0, "short").is_some() || Instant::now() >= earliest_end);
        assert_eq!(cluster.get(0, "long", "").header("vault-lease"), long.as_str());
        let revoke = Request::delete(format!("/v1/leases/{}", long.as_str().unwrap()));
        assert_eq!(cluster.ask(0, &revoke).status, 200);
    }
    for cluster in [&restored, &cluster] {
        wait_all_ended(cluster, "");
        assert!(Instant::now() >= earliest_end);
    }
}

#[test]
fn import_and_undo_make_no_leased_key_permanent() {
    let cluster = Cluster::start(1);
    let run = |args: &[&str]| String::from_utf8(succeeds(&mut client(&cluster, args))).unwrap();
    run(&["put", "app/leased", "1", "--ttl", "1h"]);
    let revision = cluster.must_put(0, "app/plain", "2").to_string();
    let export = run(&["export"]);
    let file = cluster.dir().join("export");
    std::fs::write(&file, &export).unwrap();
    for source in ["-", file.to_str().unwrap()] {
        run(&["del", "--prefix", "app/"]);
        let output = client(&cluster, &["import", source]).stdin(input(&export)).output().unwrap();
        assert_eq!(output.stdout, b"imported 1 key\n");
        assert_eq!(output.stderr, b"vaultdb: keys with a lease were skipped: 1\n");
        assert_eq!(run(&["ls"]), "app/plain\n");
    }
    run(&["del", "app/plain"]);
    assert!(!run(&["undo", "app/", "--to", &revision, "--skip-leased", "--dry-run"]).contains("app/leased"));
    assert!(
        run(&["undo", "app/", "--to", &revision, "--skip-leased"]).contains("left alone: 1 key with a lease")
    );
    assert_eq!(run(&["ls"]), "app/plain\n");
}

#[test]
fn lock_examples_print_what_they_show() {
    if can_walk() {
        walk(&mut Cluster::start(1), &page("docs/develop/locks.md"));
    }
}
