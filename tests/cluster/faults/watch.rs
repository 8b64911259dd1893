//! Watches across partitions and snapshots. The nemesis test has them under all other faults.

use std::time::Duration;

use tokio::time::timeout;
use vaultdb_client::{Event, Watch, WatchOptions};

use crate::support::snapshots::{leave_behind, metric, plan, try_metric};
use crate::support::watch_check::{check_history, check_watch, Step};
use crate::support::watchers::{block_on, client_of, Watchers};
use crate::support::{eventually, Cluster, Plan};

const WAIT_LIMIT: Duration = Duration::from_secs(60);
const INSTALLED: &str = "vaultdb_snapshot_installed_total";

async fn next(watch: &mut Watch) -> Vec<Event> {
    timeout(WAIT_LIMIT, watch.next()).await.unwrap().unwrap()
}

fn cut_off(cluster: &Cluster, node: usize) {
    cluster.links.as_ref().unwrap().cut(&[node], &[(node + 1) % 3, (node + 2) % 3]);
}

/// An etcd member panicked when it received two snapshots in a short time (etcd #18055).
#[test]
fn watches_continue_across_two_snapshots_in_a_row() {
    let mut cluster = Cluster::start_plan(&Plan { links: true, ..plan(3, &[]) });
    let (watchers, victim) = (Watchers::start(&cluster), (cluster.leader() + 1) % 3);
    for _ in 0..2 {
        cut_off(&cluster, victim);
        let (installed, last_log) =
            (metric(&cluster, victim, INSTALLED), cluster.status(victim).number("/raft/last_log"));
        // Paused, so that it cannot end its watch for lack of a leader.
        cluster.pause(victim);
        // Entries that were on their way may still arrive.
        leave_behind(&cluster, last_log + 100);
        cluster.links.as_ref().unwrap().heal();
        cluster.resume(victim);
        eventually("a snapshot is installed", WAIT_LIMIT, || {
            // Right after a pause, a request may fail.
            (try_metric(&cluster, victim, INSTALLED)? > installed).then_some(()).ok_or("none".into())
        });
    }
    watchers.verify();
}

/// In etcd, a watch repeated old events when its member got a snapshot after a partition (etcd #15271).
#[test]
fn a_watch_never_goes_back_in_time_after_a_partition() {
    let mut cluster = Cluster::start_plan(&Plan { links: true, ..Plan::nodes(3) });
    let (victim, other) = ((cluster.leader() + 1) % 3, (cluster.leader() + 2) % 3);
    block_on(async {
        let client = client_of(&[cluster.port(victim), cluster.port(other)]);
        let mut watch = client.watch_key("a", WatchOptions::default()).await.unwrap();
        // The watch leaves a node that is cut off.
        cut_off(&cluster, victim);
        let writer = client_of(&[cluster.port(3 - victim - other)]);
        let first = writer.put("a", "1").await.unwrap();
        assert_eq!(next(&mut watch).await[0].revision, first);
        // It returns to that node while it still lacks the event.
        cluster.kill9(other);
        assert!(timeout(Duration::from_millis(500), watch.next()).await.is_err());
        assert_eq!(watch.revision(), first);
        cluster.links.as_ref().unwrap().heal();
        let (events, second) = tokio::join!(next(&mut watch), writer.put("a", "2"));
        assert_eq!(events[0].revision, second.unwrap());
    });
}

/// Checks the test itself, with mistakes that are planted in a real watch.
#[test]
fn the_checker_finds_each_kind_of_violation() {
    let cluster = Cluster::start(1);
    let (steps, listed) = block_on(async {
        let (client, mut steps) = (client_of(&cluster.ports()), Vec::new());
        let mut watch = client.watch("", WatchOptions { since: None, before: true }).await.unwrap();
        for value in ["1", "2", "3"] {
            client.put_all(&[("a", value), ("b", value)]).await.unwrap();
            steps.push((next(&mut watch).await, watch.revision()));
        }
        (steps, client.list("").await.unwrap().next_page().await.unwrap().unwrap())
    });
    let history: Vec<Event> = steps.iter().flat_map(|(events, _)| events.clone()).collect();
    check_watch(&steps, &history).and(check_history(&history, &listed)).unwrap();
    let finds = |violation: &str, plant: fn(&mut Vec<Step>)| {
        let mut steps = steps.clone();
        plant(&mut steps);
        let found = check_watch(&steps, &history).unwrap_err();
        assert!(found.starts_with(violation), "{found}");
    };
    finds("repeated", |steps| steps.insert(1, steps[0].clone()));
    finds("repeated", |steps| steps.push((Vec::new(), steps[0].1)));
    finds("early progress", |steps| steps.insert(0, (Vec::new(), steps[0].1)));
    finds("wrong events", |steps| steps.swap(0, 1));
    finds("wrong events", |steps| drop(steps.remove(1)));
    finds("wrong events", |steps| steps[1].0.truncate(1));
    finds("wrong events", |steps| steps[1].0[0].before = None);
    finds("incomplete", |steps| steps.truncate(2));
    for lost in 0..history.len() {
        check_history(&[&history[..lost], &history[lost + 1..]].concat(), &listed).unwrap_err();
    }
}
