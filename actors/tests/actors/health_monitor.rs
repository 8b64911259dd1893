//! The health monitor reports every kind of problem with its reason, and reports when it is over.

use std::future::poll_fn;
use std::io;
use std::sync::mpsc::channel;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::channel::oneshot;
use vaultdb_actors::process_stats::ThreadStats;
use vaultdb_actors::replica::{DiskWait, Replica};
use vaultdb_actors::{ActorFault, Divergence, EventKind, HealthOptions, Options};
use vaultdb_kv::{Consistency, Health};

use crate::common::{impatient, key, options, set, tolerant, until, within, FakeStats, TestNode};

const HOUR: Duration = Duration::from_secs(3_600);

async fn with_stats(health: HealthOptions) -> (TestNode, Arc<FakeStats>) {
    let stats = Arc::new(FakeStats::default());
    let node = TestNode::start(Options { system_stats: stats.clone(), health, ..options() }).await;
    (node, stats)
}

async fn wait_for(node: &TestNode, component: &str, health: Health, reason: &str) {
    until(&format!("{component} is {health:?}: {reason}"), || async {
        let current = node.health(component).await;
        current.0 == health && current.1.contains(reason)
    })
    .await;
}

async fn wait_for_recovery(node: &TestNode, component: &str) {
    wait_for(node, component, Health::Healthy, "").await;
    assert!(node.has_event(component, EventKind::Recovered), "{component}");
}

/// The supervisor starts these actors some time after consensus, and `/readyz` may describe them in between.
#[actix::test]
async fn an_actor_is_starting_until_the_supervisor_starts_it() {
    let node = TestNode::starting(options());
    // The latest report may be older than the worker.
    until("the actors of the worker are reported", || async {
        node.worker.status().await.health.components.iter().any(|component| component.name == "watch")
    })
    .await;
    let components = node.worker.status().await.health.components;
    for name in ["raft", "dispatcher", "store", "watch"] {
        let component = components.iter().find(|component| component.name == name).unwrap();
        assert_eq!(component.state, Health::Failed, "{name}");
        assert!(component.is_starting, "{component:?}");
    }
}

/// With default options a hung actor is detected within a second.
#[actix::test]
async fn a_hung_actor_is_detected_in_time() {
    let limits = HealthOptions::default();
    let node = TestNode::start(Options { health: limits, ..options() }).await;
    node.inject("dispatcher", ActorFault::Hang(Duration::from_secs(5))).await;
    // The raft node actor is on the same thread, so either may be reported. Once it no longer hangs, nothing would be.
    until("it is detected", || async { node.events().iter().any(|event| event.what == EventKind::Hung) })
        .await;
    // A write that reaches the hung actor before it is replaced is refused as not applied.
    until("writes succeed", || async { node.worker.submit(set("k"), within(5_000)).await.is_ok() }).await;
    assert!(limits.probe_failed + 3 * limits.probe_interval <= Duration::from_secs(1));
}

/// While its thread runs or waits for a processor, an actor is slow, however late its answers are. Nothing is restarted,
/// and the node does not exit.
#[actix::test]
async fn an_actor_on_a_busy_machine_does_not_count_as_hung() {
    let (node, stats) = with_stats(impatient().health).await;
    let thread = |is_runnable| Some(ThreadStats { is_runnable, is_held_up: false, used: Duration::ZERO });
    *stats.thread.lock() = thread(true);
    let long = impatient().health.probe_failed * 4;
    for name in ["health", "supervisor"] {
        node.inject(name, ActorFault::Hang(long)).await;
    }
    node.inject("raft", ActorFault::Hang(HOUR)).await;
    until("it is late", || async { mailbox_delay(&node, "raft").await >= Some(long) }).await;
    assert_eq!(node.health("raft").await.0, Health::Degraded);
    let is_restart = |what| matches!(what, EventKind::Hung | EventKind::Restarted | EventKind::Escalated);
    assert!(!node.events().iter().any(|event| is_restart(event.what)), "{:?}", node.events());
    *stats.thread.lock() = thread(false);
    until("it is replaced", || async { node.restarts("raft").await == 1 }).await;
}

/// The probe waits behind the tasks that another thread has woken, while a flood keeps the worker computing.
#[actix::test]
async fn an_actor_on_a_flooded_worker_does_not_count_as_hung() {
    const WOKEN_TASKS: usize = 60;
    const STEP_TIME: Duration = Duration::from_millis(20);
    let (node, stats) = with_stats(impatient().health).await;
    let (wakes, woken): (Vec<_>, Vec<_>) = (0..WOKEN_TASKS).map(|_| oneshot::channel::<()>()).unzip();
    let last_task = woken.into_iter().map(actix_rt::spawn).collect::<Vec<_>>().pop().unwrap();
    // The tasks must have begun to wait before they are woken.
    actix_rt::spawn(async {}).await.unwrap();
    std::thread::spawn(move || drop(wakes)).join().unwrap();
    let mut used = Duration::ZERO;
    let flood = actix_rt::spawn(poll_fn(move |cx| {
        used += STEP_TIME;
        *stats.thread.lock() = Some(ThreadStats { is_runnable: true, is_held_up: false, used });
        // The monitor needs real time for its checks.
        std::thread::sleep(Duration::from_millis(1));
        cx.waker().wake_by_ref();
        if last_task.is_finished() {
            Poll::Ready(used)
        } else {
            Poll::Pending
        }
    }));
    assert!(flood.await.unwrap() >= Duration::from_secs(30), "the probe has not waited long");
    assert!(node.has_event("store", EventKind::Degraded), "{:?}", node.events());
    assert!(!node.has_event("store", EventKind::Hung), "{:?}", node.events());
}

/// A new actor would wait for the same lock, until the node exits.
#[actix::test]
async fn an_actor_that_waits_for_a_lock_does_not_count_as_hung() {
    let node = TestNode::start(impatient()).await;
    let (fake, (locked, is_locked), (release, released)) = (node.fake.clone(), channel(), channel::<()>());
    std::thread::spawn(move || {
        let _batches = fake.batches.lock();
        locked.send(()).unwrap();
        released.recv()
    });
    is_locked.recv().unwrap();
    let wait = async {
        let long = impatient().health.probe_failed * 4;
        until("it is late", || async { mailbox_delay(&node, "raft").await >= Some(long) }).await;
        drop(release);
    };
    let (written, ()) = futures::join!(node.worker.submit(set("k"), within(60_000)), wait);
    assert!(written.is_ok() && !node.has_event("raft", EventKind::Hung), "{:?}", node.events());
}

async fn mailbox_delay(node: &TestNode, component: &str) -> Option<Duration> {
    let health = node.worker.status().await.health;
    health.components.into_iter().find(|other| other.name == component).unwrap().mailbox_delay
}

#[actix::test]
async fn mailbox_delay_is_measured_while_an_actor_hangs() {
    let node = TestNode::start(tolerant()).await;
    let delay = || mailbox_delay(&node, "raft");
    until("it is measured", || async { delay().await.is_some() }).await;
    node.inject("raft", ActorFault::Hang(Duration::from_millis(300))).await;
    until("it is long", || async { delay().await >= Some(Duration::from_millis(80)) }).await;
    wait_for(&node, "raft", Health::Degraded, "slow: no response within 80 ms").await;
    wait_for_recovery(&node, "raft").await;
    until("it is short again", || async { delay().await < Some(Duration::from_millis(80)) }).await;
    assert!(!node.has_event("raft", EventKind::Hung));
}

#[actix::test]
async fn hanging_store_reads_are_reported() {
    let ms = Duration::from_millis;
    let health = HealthOptions { store_read_degraded: ms(40), store_failed: ms(120), ..options().health };
    let node = TestNode::start(Options { health, ..options() }).await;
    node.fake.set(|fake| fake.store_hangs = true);
    wait_for(&node, "store", Health::Degraded, "a read of the store has been waiting").await;
    wait_for(&node, "store", Health::Failed, "a read of the store has been waiting").await;
    node.fake.set(|fake| fake.store_hangs = false);
    wait_for_recovery(&node, "store").await;
    node.worker.read(key("k"), Consistency::Stale.into(), within(5_000)).await.unwrap();
}

#[actix::test]
async fn data_that_waits_for_the_disk_is_reported() {
    let node = TestNode::start(options()).await;
    let limits = options().health;
    let store = |store| DiskWait { store, ..DiskWait::default() };
    let log = |log| DiskWait { log, ..DiskWait::default() };
    let store_reason = "an applied write has not been written to the storage engine";
    let log_reason = "the log has waited for the disk";
    for (component, disk_wait, health, reason) in [
        ("store", store(limits.store_write_degraded), Health::Degraded, store_reason),
        ("store", store(limits.store_failed), Health::Failed, store_reason),
        ("wal", log(limits.fsync_degraded), Health::Degraded, log_reason),
        ("wal", log(limits.fsync_failed), Health::Failed, log_reason),
    ] {
        node.fake.set(|fake| fake.disk_wait = disk_wait);
        wait_for(&node, component, health, reason).await;
    }
    node.fake.set(|fake| fake.disk_wait = DiskWait::default());
    wait_for_recovery(&node, "store").await;
    wait_for_recovery(&node, "wal").await;
}

#[actix::test]
async fn slow_fsyncs_are_reported() {
    let node = TestNode::start(options()).await;
    let slow = options().health.fsync_degraded + Duration::from_millis(1);
    until("the log is degraded", || async {
        (0..10).for_each(|_| node.fake.fsyncs.record(slow));
        node.health("wal").await.0 == Health::Degraded
    })
    .await;
    wait_for(&node, "wal", Health::Degraded, "of recent fsyncs").await;
    wait_for_recovery(&node, "wal").await;
}

#[actix::test]
async fn missing_leader_and_unreachable_peers_are_reported() {
    let node = TestNode::start(options()).await;
    node.fake.set(|fake| fake.peer_unreachable = true);
    node.fake.lead(None);
    wait_for(&node, "cluster", Health::Degraded, "there is no leader; unreachable: node1").await;
    node.fake.set(|fake| fake.peer_unreachable = false);
    node.fake.lead(Some(0));
    wait_for_recovery(&node, "cluster").await;
    node.fake.set(|fake| fake.leads_without_quorum = true);
    wait_for(&node, "cluster", Health::Degraded, "this node is the leader but has no quorum").await;
    node.fake.set(|fake| fake.leads_without_quorum = false);
    wait_for_recovery(&node, "cluster").await;
}

/// A silent peer is reported although its connection is open.
#[actix::test]
async fn lagging_and_silent_peers_are_reported() {
    let node = TestNode::start(options()).await;
    node.fake.set(|fake| fake.peer_lag_entries = 10_001);
    wait_for(&node, "cluster", Health::Degraded, "more than 10000 log entries behind: node1").await;
    node.fake.set(|fake| fake.peer_lag_entries = 0);
    wait_for_recovery(&node, "cluster").await;
    node.fake.set(|fake| fake.peer_silent_ms = 1_000);
    wait_for(&node, "cluster", Health::Degraded, "unreachable: node1").await;
    // Only the leader hears from every peer.
    node.fake.lead(Some(1));
    wait_for_recovery(&node, "cluster").await;
}

#[actix::test]
async fn a_silent_peer_is_not_reported_as_lagging() {
    let node = TestNode::start(options()).await;
    node.fake.set(|fake| fake.peer_lag_entries = 10_001);
    wait_for(&node, "cluster", Health::Degraded, "more than 10000 log entries behind: node1").await;
    node.fake.set(|fake| fake.peer_silent_ms = 1_000);
    wait_for(&node, "cluster", Health::Degraded, "unreachable: node1").await;
    assert_eq!(node.health("cluster").await.1, "unreachable: node1");
}

/// It is reported if nothing is applied, and if entries are applied but far behind the committed ones.
#[actix::test]
async fn apply_lag_is_reported() {
    let node = TestNode::start(options()).await;
    node.fake.set(|fake| fake.apply_lag = 1);
    wait_for(&node, "cluster", Health::Degraded, "committed entries are not being applied").await;
    node.fake.set(|fake| fake.applies = true);
    wait_for_recovery(&node, "cluster").await;
    node.fake.set(|fake| fake.apply_lag = 10_001);
    wait_for(&node, "cluster", Health::Degraded, "more than 10000 committed entries are not applied").await;
    node.fake.set(|fake| fake.apply_lag = 0);
    wait_for_recovery(&node, "cluster").await;
}

#[actix::test]
async fn open_files_are_checked() {
    let (node, stats) = with_stats(options().health).await;
    stats.set(|process| process.open_files = 800);
    wait_for(&node, "process", Health::Degraded, "over 80 % of the 1000 files allowed are open").await;
    stats.set(|process| process.open_files = 980);
    wait_for(&node, "process", Health::Failed, "over 98 % of the 1000 files allowed are open").await;
    stats.set(|process| process.open_files_max = None);
    wait_for_recovery(&node, "process").await;
}

/// The limit is that of the system, or the configured one.
#[actix::test]
async fn memory_is_checked() {
    let configured = HealthOptions { memory_bytes_max: 20 << 20, ..options().health };
    for (health, limit_mib) in [(options().health, 100), (configured, 20)] {
        let (node, stats) = with_stats(health).await;
        stats.set(|process| process.resident_bytes = (limit_mib << 20) / 10 * 9 + 1);
        let reason = format!("the process uses over 90 % of {limit_mib} MiB");
        wait_for(&node, "process", Health::Degraded, &reason).await;
        stats.set(|process| process.resident_bytes = 1 << 20);
        wait_for_recovery(&node, "process").await;
    }
}

#[actix::test]
async fn missing_process_stats_are_reported() {
    let (node, stats) = with_stats(options().health).await;
    let process = std::mem::replace(&mut *stats.process.lock(), Err(io::ErrorKind::NotFound));
    wait_for(&node, "process", Health::Degraded, "cannot read process statistics: entity not found").await;
    *stats.process.lock() = process;
    wait_for_recovery(&node, "process").await;
}

#[actix::test]
async fn clock_jumps_are_reported_for_a_while() {
    let (node, stats) = with_stats(options().health).await;
    *stats.wall_jump.lock() = HOUR;
    wait_for(&node, "clock", Health::Degraded, "the clock was set forward by 3600000 ms").await;
    wait_for_recovery(&node, "clock").await;
    *stats.wall_jump.lock() = Duration::ZERO;
    wait_for(&node, "clock", Health::Degraded, "the clock was set back by 3600000 ms").await;
    wait_for_recovery(&node, "clock").await;
    assert_eq!(node.health("process").await.0, Health::Healthy);
}

/// A pause of the process is not mistaken for a clock jump.
#[actix::test]
async fn pauses_of_the_process_are_reported_for_a_while() {
    let (node, stats) = with_stats(options().health).await;
    *stats.elapsed.lock() = HOUR;
    wait_for(&node, "process", Health::Degraded, "the process was paused for 3599990 ms").await;
    wait_for_recovery(&node, "process").await;
    assert_eq!(node.health("clock").await.0, Health::Healthy);
}

/// Corruption, the rebuild that follows, and replicas that differ are reported, each with its own events.
#[actix::test]
async fn integrity_is_reported() {
    let node = TestNode::start(options()).await;
    wait_for(&node, "integrity", Health::Healthy, "").await;
    node.fake.set(|fake| fake.integrity.rebuilding = Some("a table is corrupt".into()));
    wait_for(&node, "integrity", Health::Degraded, "a table is corrupt: the data is quarantined").await;
    assert!(node.has_event("integrity", EventKind::Quarantined));
    node.fake.set(|fake| fake.integrity.rebuilding = None);
    wait_for(&node, "integrity", Health::Healthy, "").await;
    assert!(node.has_event("integrity", EventKind::Rebuilt));

    let divergence = Divergence { peer: "node1".into(), index: 7, is_minority: true };
    node.fake.set(|fake| fake.diverged.push(divergence));
    let reason = node.fake.status().agreement.concern().unwrap();
    wait_for(&node, "integrity", Health::Degraded, &reason).await;
    assert!(node.has_event("integrity", EventKind::Degraded));
    node.fake.set(|fake| fake.diverged.clear());
    wait_for_recovery(&node, "integrity").await;
    let rebuilt = node.events().into_iter().filter(|event| event.what == EventKind::Rebuilt);
    assert_eq!(rebuilt.count(), 1, "a replica that agrees again was not rebuilt");

    node.fake.set(|fake| fake.integrity.corruption = Some("a segment is corrupt".into()));
    wait_for(&node, "integrity", Health::Failed, "a segment is corrupt").await;
}

#[actix::test]
async fn a_node_that_is_stuck_or_cannot_read_is_not_healthy() {
    let node = TestNode::start(options()).await;
    let mut status = node.fake.status();
    (status.last_log, status.leader_committed) = (status.committed + 1, status.committed + 1);
    for (leads, reason) in [(true, "cannot commit"), (false, "committed entries do not reach this node")] {
        status.leadership.is_local = leads;
        node.fake.set(|fake| fake.cluster = Some(status.clone()));
        wait_for(&node, "cluster", Health::Degraded, reason).await;
    }
    node.fake.set(|fake| fake.integrity.failed_scrub = Some("permission denied".into()));
    wait_for(&node, "integrity", Health::Degraded, "cannot verify the data: permission denied").await;
}
