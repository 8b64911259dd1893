//! Failed actors are restarted, callers learn what happened to their requests, and the process exits if a restart
//! cannot help.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use vaultdb_actors::{ActorFault, CheckResult, EventKind, HealthOptions, MemberOrder, Options};
use vaultdb_kv::{AdminError, Consistency, Health, WriteError};

use crate::common::{
    impatient, key, options, set, tolerant, until, within, FakeNode, FakeStats, TestNode, WAIT_MAX,
};

async fn escalated(node: &TestNode) -> String {
    timeout(WAIT_MAX, node.system.escalated()).await.unwrap()
}

#[actix::test]
async fn a_panicking_actor_is_restarted() {
    let node = TestNode::start(options()).await;
    for name in ["raft", "dispatcher", "store", "watch", "health"] {
        node.inject(name, ActorFault::Panic).await;
        until("it is restarted", || async { node.restarts(name).await == 1 }).await;
        node.write(name).await;
        let read = node.worker.read(key(name), Consistency::Linearizable.into(), within(5_000)).await;
        assert_eq!(&read.unwrap().found.unwrap().value[..], b"v");
        for what in [EventKind::FaultInjected, EventKind::Panicked, EventKind::Restarted] {
            assert!(node.has_event(name, what), "{name} {what:?}");
        }
        assert!(!node.has_event(name, EventKind::Hung), "{name}");
    }
    until("the new health monitor reports a healthy node", || async {
        node.worker.status().await.health.state == Health::Healthy
    })
    .await;
}

#[actix::test]
async fn the_status_does_not_wait_for_a_hung_actor() {
    for name in ["dispatcher", "raft", "health"] {
        let node = TestNode::start(tolerant()).await;
        node.inject(name, ActorFault::Hang(2 * WAIT_MAX)).await;
        let status = timeout(WAIT_MAX, node.worker.status()).await.expect(name);
        assert!(status.cluster.is_some(), "{name}");
    }
}

/// A hung actor is replaced on a new thread.
#[actix::test]
async fn a_hung_actor_is_replaced() {
    let node = TestNode::start(impatient()).await;
    for name in ["dispatcher", "raft", "health"] {
        let before = node.restarts(name).await;
        node.inject(name, ActorFault::Hang(Duration::from_secs(3))).await;
        until("it is replaced", || async { node.restarts(name).await > before }).await;
        let events = node.events();
        assert!(events.iter().any(|event| event.what == EventKind::Hung), "{name}");
        assert!(!events.iter().any(|event| event.what == EventKind::Panicked), "{name}");
        node.write(name).await;
    }
}

#[actix::test]
async fn a_slow_actor_is_degraded_and_not_restarted() {
    let node = TestNode::start(tolerant()).await;
    node.inject("raft", ActorFault::Hang(Duration::from_millis(300))).await;
    node.until_health("raft", Health::Degraded).await;
    node.until_health("raft", Health::Healthy).await;
    assert!(node.has_event("raft", EventKind::Recovered));
    assert_eq!(node.restarts("raft").await, 0);
}

/// On a busy machine, a check can take longer than the time between two checks.
#[actix::test]
async fn a_slow_actor_recovers_under_a_slow_monitor() {
    let stats = FakeStats::default();
    *stats.thread_delay.lock() = tolerant().health.probe_interval * 2;
    let node = TestNode::start(Options { system_stats: Arc::new(stats), ..tolerant() }).await;
    node.inject("raft", ActorFault::Hang(Duration::from_secs(1))).await;
    until("it recovers", || async { node.has_event("raft", EventKind::Recovered) }).await;
}

/// An actor does not stay degraded if the health monitor is replaced before it can report the recovery.
#[actix::test]
async fn a_slow_actor_recovers_under_another_monitor() {
    let health = HealthOptions { probe_failed: Duration::from_secs(1), ..impatient().health };
    let node = TestNode::start(Options { health, ..options() }).await;
    node.inject("raft", ActorFault::Hang(Duration::from_millis(500))).await;
    node.until_health("raft", Health::Degraded).await;
    // Longer than the actor hangs, which is healthy when the next monitor checks it for the first time.
    node.inject("health", ActorFault::Hang(Duration::from_secs(3))).await;
    until("the monitor is replaced", || async { node.restarts("health").await == 1 }).await;
    node.until_health("raft", Health::Healthy).await;
}

/// When the dispatcher panics, waiting writes are reported as not applied, and consensus still answers those it has.
#[actix::test]
async fn writes_survive_a_panic_or_are_not_applied() {
    let node = TestNode::start(options()).await;
    node.fake.lead(None);
    let waiting = node.worker.submit(set("a"), within(5_000));
    let panic = async {
        until("it waits", || async { node.pending_writes().await == 1 }).await;
        node.inject("dispatcher", ActorFault::Panic).await;
    };
    let (waiting, ()) = futures::join!(waiting, panic);
    assert_eq!(waiting, Err(WriteError::Unavailable));

    node.fake.lead(Some(0));
    node.fake.hold_batches();
    let before = node.restarts("dispatcher").await;
    let panic = async {
        until("it is sent", || async { node.fake.batches_sent() == 1 }).await;
        node.inject("dispatcher", ActorFault::Panic).await;
        until("it is restarted", || async { node.restarts("dispatcher").await > before }).await;
        node.fake.batch_permits.add_permits(10);
    };
    let (sent, ()) = futures::join!(node.write("b"), panic);
    assert_eq!(sent.applied.revision, 2);
    assert_eq!(node.fake.commands_sent(), 1);
}

/// When a hung dispatcher is replaced, no write is reported as not applied that may be in a log.
#[actix::test]
async fn writes_in_a_replaced_dispatcher_are_answered_truthfully() {
    let node = TestNode::start(impatient()).await;
    node.fake.hold_batches();
    let before = node.restarts("dispatcher").await;
    let sent = node.worker.submit(set("a"), within(8_000));
    let hang = async {
        until("it is sent", || async { node.fake.batches_sent() == 1 }).await;
        node.inject("dispatcher", ActorFault::Hang(Duration::from_secs(3))).await;
        let waiting = node.worker.submit(set("b"), within(8_000));
        let replaced = async {
            until("it is replaced", || async { node.restarts("dispatcher").await > before }).await;
            node.fake.batch_permits.add_permits(10);
        };
        futures::join!(waiting, replaced).0
    };
    let (sent, waiting) = futures::join!(sent, hang);
    assert!(matches!(sent, Ok(_) | Err(WriteError::Unknown { .. })), "{sent:?}");
    match waiting {
        Ok(_) => assert_eq!(node.fake.commands_sent(), 2),
        Err(WriteError::Unknown { .. }) => {}
        Err(refused) => assert_eq!(node.fake.commands_sent(), 1, "{refused:?}"),
    }
}

/// In a dispatcher that hangs and is not replaced, a write that was sent ends as unknown at its deadline, and one that
/// was not sent as not applied.
#[actix::test]
async fn writes_in_a_hung_dispatcher_end_by_their_deadline() {
    let node = TestNode::start(tolerant()).await;
    node.fake.hold_batches();
    let sent = node.worker.submit(set("a"), within(300));
    let hang = async {
        until("it is sent", || async { node.fake.batches_sent() == 1 }).await;
        node.inject("dispatcher", ActorFault::Hang(Duration::from_secs(2))).await;
        node.worker.submit(set("b"), within(100)).await
    };
    let (sent, waiting) = futures::join!(sent, hang);
    assert!(matches!(sent, Err(WriteError::Unknown { .. })), "{sent:?}");
    assert_eq!(waiting, Err(WriteError::Overloaded));
    node.fake.batch_permits.add_permits(10);
    until("it works again", || async { node.worker.submit(set("c"), within(500)).await.is_ok() }).await;
    assert_eq!(node.fake.commands_sent(), 2, "the abandoned write was never sent");
}

#[actix::test]
async fn the_process_exits_after_too_many_restarts() {
    let node = TestNode::start(options()).await;
    for restarts in 1..=3 {
        node.inject("raft", ActorFault::Panic).await;
        until("it is restarted", || async { node.restarts("raft").await == restarts }).await;
    }
    assert!(timeout(Duration::from_millis(20), node.system.escalated()).await.is_err());
    node.inject("raft", ActorFault::Panic).await;
    let reason = escalated(&node).await;
    assert!(reason.contains("raft panicked after 3 restarts"), "{reason}");
    assert!(node.has_event("raft", EventKind::Escalated));
}

/// A leader hands over leadership before the process exits, and exits even if no other node takes over.
#[actix::test]
async fn leadership_is_handed_over_before_the_process_exits() {
    for (leads, takes_over, handover) in [
        (true, true, Some("leadership transferred to node1")),
        (true, false, Some("leadership not transferred within 50 ms")),
        (false, true, None),
    ] {
        let node = TestNode::start(Options { restarts_max: 0, ..options() }).await;
        node.fake.set(|fake| fake.peer_takes_over = takes_over);
        if !leads {
            node.fake.lead(Some(1));
        }
        node.inject("raft", ActorFault::Panic).await;
        let reason = escalated(&node).await;
        assert!(reason.contains("raft panicked"), "{reason}");
        assert_eq!(node.fake.handovers.load(SeqCst), usize::from(leads));
        let events = node.events();
        let position = |what| events.iter().position(|event| event.what == what);
        let stepped_aside = position(EventKind::SteppedAside);
        assert_eq!(stepped_aside.is_some(), handover.is_some());
        if let (Some(at), Some(handover)) = (stepped_aside, handover) {
            assert!(events[at].detail.contains(handover), "{}", events[at].detail);
            assert!(position(EventKind::Panicked) < Some(at) && Some(at) < position(EventKind::Escalated));
        }
    }
}

/// A second consensus is ignored, and restarted actors use the first one.
#[actix::test]
async fn there_is_never_a_second_consensus() {
    let node = TestNode::start(options()).await;
    let second = FakeNode::leading();
    node.system.attach_replica(second.clone());
    for name in ["raft", "dispatcher"] {
        node.inject(name, ActorFault::Panic).await;
        until("it is restarted", || async { node.restarts(name).await == 1 }).await;
        node.write(name).await;
    }
    assert_eq!((node.fake.commands_sent(), second.commands_sent()), (2, 0));
}

#[actix::test]
async fn the_process_exits_if_too_many_threads_are_blocked() {
    let node = TestNode::start(Options { abandoned_threads_max: 1, ..impatient() }).await;
    for _ in 0..2 {
        let before = node.restarts("raft").await;
        node.inject("raft", ActorFault::Hang(Duration::from_secs(3))).await;
        tokio::select! {
            () = until("it is replaced", || async { node.restarts("raft").await > before }) => {}
            reason = node.system.escalated() => {
                assert!(reason.contains("1 threads are already blocked"), "{reason}");
                return;
            }
        }
    }
    panic!("the second blocked thread was replaced");
}

/// However many threads were replaced, only those that are still blocked count.
#[actix::test]
async fn threads_that_woke_up_do_not_count_as_blocked() {
    const HANGS: u64 = 4;
    // Two actors hang with their thread. Reading its stats takes so long that the supervisor replaces the thread before the
    // health monitor reports the second one.
    let stats = FakeStats::default();
    *stats.thread_delay.lock() = Duration::from_millis(5);
    let health = HealthOptions { probe_interval: Duration::from_millis(50), ..impatient().health };
    let options = Options {
        abandoned_threads_max: 1,
        restarts_max: HANGS as usize,
        system_stats: Arc::new(stats),
        health,
        ..options()
    };
    let node = TestNode::start(options).await;
    for restarts in 1..=HANGS {
        node.write("k").await;
        let thread = node.fake.proposer_thread();
        node.inject("raft", ActorFault::Hang(Duration::from_millis(800))).await;
        let replaced = async {
            until("it is replaced", || async { node.restarts("raft").await == restarts }).await;
            until("the old thread ends", || async { thread.strong_count() == 0 }).await;
        };
        tokio::select! {
            () = replaced => {}
            reason = node.system.escalated() => panic!("after {restarts} hangs: {reason}"),
        }
    }
}

#[actix::test]
async fn the_process_exits_if_a_restart_cannot_help() {
    let node = TestNode::start(options()).await;
    node.fake.fail("the log is poisoned");
    let reason = escalated(&node).await;
    assert!(reason.contains("the log is poisoned"), "{reason}");

    let node = TestNode::start(options()).await;
    node.fake.set(|fake| fake.store_fails = true);
    let reason = escalated(&node).await;
    assert!(reason.contains("bad block"), "{reason}");

    for fault in [ActorFault::Panic, ActorFault::Hang(Duration::from_secs(3))] {
        let node = TestNode::start(impatient()).await;
        node.inject("supervisor", fault).await;
        let reason = escalated(&node).await;
        assert!(reason.contains("supervisor"), "{reason}");
        assert!(!node.events().is_empty(), "events can be read without the supervisor");
    }
}

#[actix::test]
async fn each_check_fails_for_its_own_reason() {
    let node = TestNode::start(options()).await;
    let failed = |checks: Vec<CheckResult>| -> Vec<&str> {
        checks.into_iter().filter(|check| !check.ok).map(|check| check.name).collect()
    };
    let none: [&str; 0] = [];
    assert_eq!(failed(vaultdb_actors::readiness(&node.worker, within(5_000)).await), none);
    node.fake.set(|fake| fake.reads_hang = true);
    assert_eq!(failed(vaultdb_actors::readiness(&node.worker, within(100)).await), ["linearizable_read"]);
    let liveness = timeout(WAIT_MAX, vaultdb_actors::liveness(&node.worker, within(60_000))).await;
    assert_eq!(failed(liveness.expect("liveness needs no quorum")), none);
    node.fake.set(|fake| (fake.reads_hang, fake.store_fails) = (false, true));
    assert_eq!(failed(vaultdb_actors::liveness(&node.worker, within(5_000)).await), ["store"]);
    assert!(failed(vaultdb_actors::readiness(&node.worker, within(5_000)).await).contains(&"store"));
}

#[actix::test]
async fn administrative_requests_end_by_their_deadline() {
    let node = TestNode::start(options()).await;
    let to = Some("node1".to_owned());
    assert_eq!(node.worker.transfer_leader(to, within(5_000)).await, Ok("node1".into()));
    let stuck = node.worker.transfer_leader(None, within(30)).await;
    assert!(matches!(stuck, Err(AdminError::Unknown { .. })), "{stuck:?}");
    let order = MemberOrder::Remove { name: "node1".into() };
    let removed = node.worker.change_member(order, within(5_000)).await.unwrap();
    assert_eq!((removed.name.as_str(), removed.id, removed.changed), ("node1", 7, true));
}

/// The store actor of a web worker that ended is not restarted.
#[actix::test]
async fn a_store_actor_ends_with_its_worker() {
    let node = TestNode::start(options()).await;
    let arbiter = actix::Arbiter::new();
    let handle = node.system.handle();
    arbiter.spawn_fn(move || {
        actix_rt::spawn(async move {
            let worker = handle.worker();
            worker.read(key("k"), Consistency::Stale.into(), within(5_000)).await.unwrap();
            actix::Arbiter::current().stop();
        });
    });
    until("it is removed", || async { node.has_event("store", EventKind::Stopped) }).await;
    assert_eq!(node.restarts("store").await, 0);
    assert_eq!(node.worker.status().await.health.state, Health::Healthy);
}
