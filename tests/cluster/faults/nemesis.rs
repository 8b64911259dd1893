//! Random process and network failures in quick succession: reads stay linearizable, no acknowledged write is lost,
//! no refused write appears, watches yield every event once, no write of a Go client is applied twice, and the cluster
//! recovers by itself.
//!
//! `VAULTDB_TEST_SEED` decides the random choices of a run, but not its timing. `VAULTDB_TEST_SECONDS` sets the
//! duration.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::cluster::FORM_LIMIT;
use crate::support::dice::{number_from_env, seed};
use crate::support::etcd_check::{self, Call, Operation};
use crate::support::go_clients::GoClients;
use crate::support::watchers::Watchers;
use crate::support::{
    etcdctl, skip, Cluster, Contention, ContentionPlan, Dice, Load, LoadPlan, Plan, Request,
};

const SECONDS_DEFAULT: u64 = 30;
/// Duration of the run with lease reads.
const LEASE_SECONDS_DEFAULT: u64 = 20;
/// A follower lags by about a millisecond after each write, so stale reads are found in the first rounds.
const ROUNDS_UNTIL_SEEN_MAX: usize = 20;
/// Time limit for the load to continue: a restarted majority needs seconds, an election about one.
const RESUME_LIMIT: Duration = Duration::from_secs(25);

/// Five nodes with frequent snapshots and small caches.
pub fn plan() -> Plan {
    let small = [
        ("VAULTDB_SNAPSHOT_LOGS_SINCE_LAST", "300".to_owned()),
        ("VAULTDB_SNAPSHOT_LOGS_TO_KEEP", "50".to_owned()),
        ("VAULTDB_CACHE_BYTES", "64KiB".to_owned()),
    ];
    Plan { links: true, env: small.to_vec(), ..Plan::nodes(5) }
}

/// Injects random failures one after the other, then checks that the cluster recovers.
pub fn torment(
    cluster: &mut Cluster,
    dice: &mut Dice,
    seconds_default: u64,
    mut trouble: impl FnMut(&mut Cluster, &mut Dice),
) {
    let seconds = number_from_env("VAULTDB_TEST_SECONDS").unwrap_or(seconds_default);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        trouble(cluster, dice);
        dice.wait(50..1_500);
    }
    cluster.wait_members(&(0..5).map(|i| format!("node{i}")).collect::<Vec<_>>(), FORM_LIMIT);
}

#[test]
fn nothing_breaks_whatever_breaks() {
    let seed = seed();
    let mut cluster = Cluster::start_plan(&plan());
    let watchers = Watchers::start(&cluster);
    let plan = LoadPlan { timeout: Duration::from_secs(1), ..LoadPlan::new("nem", 3) };
    let load = Load::start(&cluster.ports(), &plan);
    let contention = Contention::start(&cluster.ports(), &ContentionPlan::new("linearizable", seed));
    load.wait_acked(50, RESUME_LIMIT);
    torment(&mut cluster, &mut Dice::new(seed), SECONDS_DEFAULT, trouble);
    load.wait_acked(100, RESUME_LIMIT);
    contention.wait_answered(100, RESUME_LIMIT);
    let (history, record) = (load.stop(), contention.end());
    println!("{}", history.summary());
    println!("{}", record.verify());
    watchers.verify();
    cluster.wait_converged();
    history.verify(&cluster.ports());
    history.verify_same(&cluster.ports());
}

/// Lease reads stay linearizable too, because nodes on one machine share a clock. This cluster uses TLS.
#[test]
fn leases_keep_their_word_whatever_breaks() {
    let seed = seed();
    let mut cluster = Cluster::start_plan(&Plan { secure: true, ..plan() });
    let watchers = Watchers::start(&cluster);
    let contention = Contention::start(&cluster.ports(), &ContentionPlan::new("lease", seed));
    contention.wait_answered(200, RESUME_LIMIT);
    torment(&mut cluster, &mut Dice::new(seed), LEASE_SECONDS_DEFAULT, trouble);
    contention.wait_answered(100, RESUME_LIMIT);
    println!("{}", contention.stop());
    watchers.verify();
}

/// Deadlines pass while writes are replicated, and the client decides by the error whether it sends them again.
#[test]
fn go_clients_get_true_answers_whatever_breaks() {
    if !etcdctl::is_installed() {
        return skip("Go clients under faults", "etcdctl is not installed");
    }
    let seed = seed();
    let flags = vec!["--enable-fault-injection".to_owned()];
    let mut cluster = Cluster::start_plan(&Plan { etcd: true, flags, ..plan() });
    let clients = GoClients::start(&cluster, seed);
    clients.wait_answered(20);
    torment(&mut cluster, &mut Dice::new(seed), SECONDS_DEFAULT, |cluster, dice| {
        slow_disks(cluster, dice);
        trouble(cluster, dice);
    });
    clients.wait_answered(20);
    clients.verify();
}

/// Writes commit late, but the leader stays.
fn slow_disks(cluster: &Cluster, dice: &mut Dice) {
    let delay = format!("{}ms", dice.within(40..150));
    println!("fsyncs take {delay}");
    let fault = json!({"kind": "fsync_delay", "delay": delay, "duration": "1500ms"}).to_string();
    // This fails on a node that is still starting.
    (0..5).for_each(|i| drop(cluster.send(i, &Request::post("/v1/faults", fault.clone()))));
    dice.wait(500..1_500);
}

/// Injects one failure and repairs it.
pub fn trouble(cluster: &mut Cluster, dice: &mut Dice) {
    let links = cluster.links.clone().unwrap();
    let some = 1 + dice.below(2) as usize;
    match dice.below(10) {
        0 => {
            let victims = dice.some_of(some, 5);
            println!("kill -9 {victims:?}");
            cluster.kill9_all(&victims);
            dice.wait(50..2_500);
            victims.iter().for_each(|i| cluster.restart(*i));
        }
        1 => {
            println!("kill -9 of a majority");
            let victims = dice.some_of(3, 5);
            cluster.kill9_all(&victims);
            dice.wait(50..1_000);
            victims.iter().for_each(|i| cluster.restart(*i));
        }
        2 => {
            let victims = dice.some_of(some, 5);
            println!("pause {victims:?}");
            victims.iter().for_each(|i| cluster.pause(*i));
            dice.wait(50..2_500);
            victims.iter().for_each(|i| cluster.resume(*i));
        }
        3 => {
            let victims = dice.some_of(some, 5);
            let others: Vec<usize> = (0..5).filter(|i| !victims.contains(i)).collect();
            println!("cut {victims:?} off");
            links.cut(&victims, &others);
            dice.wait(50..2_500);
            links.heal();
        }
        4 => {
            let victims = dice.some_of(some, 5);
            let others: Vec<usize> = (0..5).filter(|i| !victims.contains(i)).collect();
            if dice.chance(50) {
                println!("{victims:?} are not heard");
                links.cut_one_way(&victims, &others);
            } else {
                println!("{victims:?} hear nothing");
                links.cut_one_way(&others, &victims);
            }
            dice.wait(50..2_500);
            links.heal();
        }
        5 => {
            // A ring: each node hears only two neighbours.
            println!("cut into a ring");
            (0..5).for_each(|i| links.cut(&[i], &[(i + 2) % 5]));
            dice.wait(50..2_500);
            links.heal();
        }
        6 => {
            let victim = dice.some_of(1, 5)[0];
            println!("restart {victim}");
            assert_eq!(cluster.terminate(victim).code, Some(0));
            cluster.restart(victim);
        }
        7 => {
            let (via, to) = (dice.some_of(1, 5)[0], dice.some_of(1, 5)[0]);
            println!("leadership to {to}");
            // This fails while there is no leader.
            let move_it = Request::post("/v1/leader?timeout=1s", format!(r#"{{"name":"node{to}"}}"#));
            let _ = cluster.send(via, &move_it);
        }
        8 => {
            // The worst case for leases: the leader is isolated while the nodes that granted its lease restart.
            let Some(leader) = leading(cluster) else { return };
            let followers: Vec<usize> = (0..5).filter(|i| *i != leader).collect();
            println!("cut the leader {leader} off, kill the others");
            links.cut(&[leader], &followers);
            cluster.kill9_all(&followers);
            followers.iter().for_each(|i| cluster.restart(*i));
            dice.wait(500..2_500);
            links.heal();
        }
        _ => {
            let Some(leader) = leading(cluster) else { return };
            println!("pause the leader {leader}, then kill it");
            cluster.pause(leader);
            dice.wait(50..2_000);
            cluster.resume(leader);
            dice.wait(1..300);
            cluster.kill9(leader);
            cluster.restart(leader);
        }
    }
}

/// The current leader, if there is one.
fn leading(cluster: &Cluster) -> Option<usize> {
    (0..5).find(|i| cluster.nodes[*i].status().is_ok_and(|status| status.state() == "leader"))
}

/// Checks the test itself: reads that skip the read index but claim to be linearizable are detected.
#[test]
fn reads_that_nobody_confirmed_are_seen() {
    let wrong = ("VAULT_FAILPOINT", "reads-unconfirmed:0".to_owned());
    let cluster = Cluster::start_plan(&Plan { env: vec![wrong], ..Plan::nodes(3) });
    let seed = seed();
    for round in 0..ROUNDS_UNTIL_SEEN_MAX {
        let prefix = format!("unconfirmed{round}");
        let plan = ContentionPlan { prefix, ..ContentionPlan::new("linearizable", seed) };
        let contention = Contention::start(&cluster.ports(), &plan);
        contention.wait_answered(1_000, RESUME_LIMIT);
        let violations = contention.end().violations();
        if let Some(violation) = violations.first() {
            println!("seen in round {round}: {violation}");
            return;
        }
    }
    panic!("not seen in {ROUNDS_UNTIL_SEEN_MAX} rounds of 1,000 operations");
}

/// Checks the test itself, with what a client sees if it sends a write again.
#[test]
fn repeated_writes_of_go_clients_are_seen() {
    // The key is "k" and the value "v".
    let set = |revision: u64| json!({"key": "aw==", "value": "dg==", "create_revision": 2, "mod_revision": revision, "version": revision - 1});
    let (created, again) = (json!({"kv": set(2)}), json!({"kv": set(3), "prev_kv": set(2)}));
    let deleted = json!({"type": 1, "kv": {"key": "aw==", "mod_revision": 3}, "prev_kv": set(2)});
    let put = Operation { call: Call::Put { key: "k".into(), value: "v".into() }, seen: 1, answer: None };
    let delete = |answer| Operation { call: Call::Delete { key: "k".into() }, seen: 2, answer };
    let check = |second: &serde_json::Value, answer| {
        etcd_check::check(&[created.clone(), second.clone()], &[put.clone(), delete(answer)])
    };
    let true_answer = json!({"header": {"revision": 3}, "deleted": 1, "prev_kvs": [set(2)]});
    assert_eq!((check(&deleted, None), check(&deleted, Some(true_answer))), (Ok(()), Ok(())));
    assert!(check(&again, None).unwrap_err().starts_with("applied twice"));
    let nothing_deleted = json!({"header": {"revision": 3}});
    assert!(check(&deleted, Some(nothing_deleted)).unwrap_err().starts_with("no call explains"));
}
