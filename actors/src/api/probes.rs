//! What `/livez` and `/readyz` check, and what else the ports for clients report about the node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_consensus::SplitBrainStatus;
use vaultdb_kv::{Consistency, Health, Key, MemberRole, ReadError, Refusal};
use vaultdb_tls::Expiry;

use crate::api::leader_contact::leaderless;
use crate::connection_limit::ConnectionUsage;
use crate::handle::WorkerHandle;
use crate::health_monitor::PROBE_KEY;
use crate::replica::Replica;
use crate::runtime::component::STARTING;
use crate::status::{CheckResult, ComponentHealth, LINEARIZABLE_READ};

/// Also for clients without a token, so it names no cluster.
pub const SECOND_CLUSTER: &str =
    "this node has bootstrapped a second cluster: another one calls it as its member";

/// A transaction that has taken this long is large.
const LARGE_TXN_AGE_MIN: Duration = Duration::from_millis(50);
const CALLERS_POLL: Duration = Duration::from_millis(20);

/// The checks of `livez`: this process and its store, but not the cluster.
pub async fn liveness(handle: &WorkerHandle, deadline: Instant) -> Vec<CheckResult> {
    let mut checks = vec![check("process", None)];
    // A node that waits for others or replays its log has no store yet. A restart would not help it.
    if handle.state().replica().is_some() {
        let key = Key::new(PROBE_KEY).expect("a valid key");
        let read = handle.read(key, Consistency::Stale.into(), deadline).await;
        let failure = read.err().filter(|error| *error != Refusal::NotCopied.into());
        checks.push(check("store", failure.map(|error| error.to_string())));
    }
    checks
}

/// The checks of `readyz`: in addition, a linearizable read succeeds, the node is a voter, and its peers have reached it.
pub async fn readiness(handle: &WorkerHandle, deadline: Instant) -> Vec<CheckResult> {
    let Some(replica) = handle.state().replica() else {
        let mut checks = liveness(handle, deadline).await;
        checks.push(check("consensus", Some(start_obstacle(handle).unwrap_or_else(|| STARTING.to_owned()))));
        return checks;
    };
    let (mut checks, read, health) =
        futures::join!(liveness(handle, deadline), serves_reads(handle, deadline), handle.health());
    // After the read, by which the node has found its leader.
    let unreached = await_callers(&**replica, deadline).await;
    let failed = health.components.iter().filter(|component| component.state == Health::Failed);
    let failed: Vec<_> = failed.map(describe_failure).collect();
    let status = replica.status();
    let own = status.members.iter().find(|other| other.member.id == status.node.id);
    // A node that is configured as a learner never becomes a voter.
    let is_voter = own.is_some_and(|own| own.role == MemberRole::Voter || own.stays_learner);
    checks.extend([
        check("components", (!failed.is_empty()).then(|| failed.join(", "))),
        check(LINEARIZABLE_READ, read.err().map(|error| error.to_string())),
        check("voter", (!is_voter).then(|| "the node is not a voter yet".into())),
        check("reachable", unreached),
    ]);
    if is_voter && replica.consensus().is_some_and(|consensus| !consensus.has_saved_members()) {
        checks.push(check("members", Some("the node has not saved the members of its cluster yet".into())));
    }
    checks.extend(start_obstacle(handle).map(|reason| check("identity", Some(reason))));
    checks
}

/// What keeps the node from its cluster, and the ways out. With a cluster secret, it names no node or cluster: probes need no token.
pub fn start_obstacle(handle: &WorkerHandle) -> Option<String> {
    if let Some(standing) = standing(handle) {
        return standing.is_second().then(|| format!("{SECOND_CLUSTER}. {}", standing.ways_out()));
    }
    let options = &handle.state().options;
    let notice = options.start_notice.borrow().clone()?;
    Some(match options.cluster_secrets {
        Some(_) => format!("{STARTING}: the node's log says what it waits for. {}", notice.ways_out),
        None => format!("{STARTING}: {notice}"),
    })
}

/// A component counts as failed until its first check.
fn describe_failure(component: &ComponentHealth) -> String {
    let state = if component.is_starting { "is starting" } else { "failed" };
    format!("{} {state}", component.name)
}

/// Returns what is wrong if a peer has not reached this node by the deadline. A rolling restart would then take away a node that
/// the cluster needs. The reason names no member, since clients without a token see it.
async fn await_callers(replica: &dyn Replica, deadline: Instant) -> Option<String> {
    while replica.consensus().is_some_and(|consensus| consensus.awaits_calls()) {
        if Instant::now() >= deadline {
            return Some(
                "a peer has not reached this node since its start: check its advertised Raft address".into(),
            );
        }
        sleep(CALLERS_POLL).await;
    }
    None
}

/// A linearizable read that waits neither for the source of a following cluster nor for a large delete. That would make all nodes
/// unready at the same time.
///
/// # Errors
/// Returns the errors of the read.
pub async fn serves_reads(handle: &WorkerHandle, deadline: Instant) -> Result<(), ReadError> {
    let is_deleting = || {
        handle
            .state()
            .replica()
            .is_some_and(|replica| replica.store_stats().large_txn_age >= LARGE_TXN_AGE_MIN)
    };
    let deletes_with_leader = async {
        while !(is_deleting() && leaderless(handle).is_zero()) {
            sleep(LARGE_TXN_AGE_MIN).await;
        }
    };
    tokio::select! {
        read = handle.local_read_barrier(Consistency::Linearizable.into(), deadline) => read.map(drop),
        () = deletes_with_leader => Ok(()),
    }
}

fn check(name: &'static str, reason: Option<String>) -> CheckResult {
    CheckResult { name, ok: reason.is_none(), reason }
}

/// One for each port.
pub fn connection_usage(handle: &WorkerHandle) -> Vec<ConnectionUsage> {
    handle.state().connection_usage()
}

/// Whether less than a quarter of the memory for answers is free.
pub fn is_short_of_answer_memory(handle: &WorkerHandle) -> bool {
    handle.state().answer_bytes.available() < handle.state().options.shares.answer_bytes / 4
}

/// `None` unless the operator provides the certificate.
pub fn certificate_expiry(handle: &WorkerHandle) -> Option<Expiry> {
    handle.state().options.certificates.as_ref()?.own_expiry()
}

/// `None` until consensus has started. Cheap.
pub fn standing(handle: &WorkerHandle) -> Option<Arc<SplitBrainStatus>> {
    handle.state().replica().map(|replica| replica.standing())
}

/// Whether the node must serve no keys, because it belongs to another cluster than the one that it has founded.
pub fn has_withdrawn(handle: &WorkerHandle) -> bool {
    standing(handle).is_some_and(|standing| standing.has_withdrawn())
}

/// Resolves once [`has_withdrawn`] is true. A stream or a waiting call for keys, leases or locks must end then.
pub async fn withdrawn(handle: &WorkerHandle) {
    match handle.state().consensus() {
        Some(consensus) => consensus.withdrawn().await,
        None => std::future::pending().await,
    }
}
