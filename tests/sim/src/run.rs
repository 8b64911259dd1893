//! One run: clients work while faults are injected, then the cluster must recover.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, sleep_until, Instant};

use crate::clients::Clients;
use crate::cluster::{Cluster, Report};
use crate::events::{fail, record};
use crate::inject::inject;
use crate::plan::Plan;
use crate::random::Random;
use crate::scenario::Scenario;
use crate::services::Services;
use crate::trials::Trials;

const COMPARE_EVERY: Duration = Duration::from_millis(100);
/// After the last fault. An interrupted snapshot transfer keeps the log for a minute.
const RECOVERY_MAX: Duration = Duration::from_secs(90);
/// Length of a log at the end, in intervals between snapshots.
const LOG_SNAPSHOTS_MAX: u64 = 4;

/// Exits the process if a rule is violated.
pub async fn run(scenario: &Scenario, seed: u64, plan: Plan) {
    record(&scenario.about);
    let (cluster, exits) = Cluster::new(scenario, seed, plan.nodes);
    let restarting = cluster.clone();
    tokio::task::spawn_local(async move { restarting.restart_exited(exits).await });
    let begun = Instant::now();
    let mut random = Random::new(seed, "starts");
    let has_services = !scenario.services.is_empty();
    let services = has_services.then(|| Services::start(cluster.clone(), scenario, seed, plan.clients));
    let key_clients = if has_services { 0 } else { plan.clients };
    let clients = Clients::new(cluster.clone(), key_clients, scenario.value_bytes, scenario.client_pause_ms);
    for client in 0..key_clients {
        tokio::task::spawn_local(clients.clone().run(Random::new(seed ^ client << 32, "client")));
    }
    let scale = scenario.time_scale as u32;
    tokio::task::spawn_local(keep_comparing(cluster.clone(), COMPARE_EVERY * scale));
    let faults = plan.faults.into_iter().map(|fault| {
        let cluster = cluster.clone();
        tokio::task::spawn_local(async move {
            sleep_until(begun + Duration::from_millis(fault.at_ms)).await;
            inject(&cluster, fault).await;
        })
    });
    let faults: Vec<_> = faults.collect();
    for node in 0..plan.nodes {
        cluster.start(node);
        sleep(Duration::from_millis(random.between(scenario.start_gap_ms[0], scenario.start_gap_ms[1])))
            .await;
    }
    sleep_until(begun + Duration::from_secs(scenario.seconds)).await;
    let ended = futures::future::join_all(faults);
    if tokio::time::timeout(RECOVERY_MAX * scale, ended).await.is_err() {
        fail("a node that lost its disk has not become a voter again");
    }
    // `--nodes` may have changed their number.
    if scenario.sites.len() == plan.nodes {
        let trials = Trials { cluster: &cluster, sites: &scenario.sites };
        trials.run(&scenario.trials, Random::new(seed, "trials")).await;
    }
    record("all faults are over");
    clients.stop();
    let summary = match services {
        Some(services) => services.finish().await,
        None => format!(
            "{} operations with a result, {} without",
            clients.answered.get(),
            clients.unanswered.get()
        ),
    };
    recover(&cluster, &clients, scenario.snapshot_every).await;
    let term = cluster.invariants.last_term();
    if scenario.last_term_max.is_some_and(|most| term > most) {
        fail(&format!("there were elections up to term {term} without faults"));
    }
    record(&format!("{summary}; {} terms with a leader", cluster.invariants.terms()));
}

async fn keep_comparing(cluster: Rc<Cluster>, interval: Duration) {
    loop {
        sleep(interval).await;
        cluster.compare().await;
    }
}

/// Waits until the cluster is healthy and every node returns the newest values.
async fn recover(cluster: &Cluster, clients: &Clients, snapshot_every: u64) {
    let end = Instant::now() + RECOVERY_MAX;
    loop {
        let reason = match problem(cluster, snapshot_every).await {
            None => match clients.read_all().await {
                Ok(()) => return,
                Err(reason) => reason,
            },
            Some(reason) => reason,
        };
        if Instant::now() > end {
            fail(&format!("{RECOVERY_MAX:?} after the last fault: {reason}"));
        }
        sleep(COMPARE_EVERY).await;
    }
}

/// Why the cluster is not healthy, or `None`.
async fn problem(cluster: &Cluster, snapshot_every: u64) -> Option<String> {
    let mut common = None;
    for node in 0..cluster.count() {
        let name = cluster.name(node);
        let Some(Report { status, applied, .. }) = cluster.report(node).await else {
            return Some(format!("{name} is not running"));
        };
        if status.leadership.leader.is_none() {
            return Some(format!("{name} knows no leader"));
        }
        if *common.get_or_insert(applied) != applied {
            return Some(format!("{name} has applied {applied:?}, another node {common:?}"));
        }
        if status.last_log - status.purged > LOG_SNAPSHOTS_MAX * snapshot_every {
            let (purged, snapshot, last) = (status.purged, status.snapshot, status.last_log);
            return Some(format!(
                "the log of {name} has {last} entries, {snapshot} in a snapshot, but {purged} purged"
            ));
        }
    }
    (!cluster.is_complete().await).then(|| "not all nodes are voters".to_owned())
}
