//! The leader raises the cluster version as soon as all members support the next one: see [`vaultdb_kv::version`].
//!
//! Invariant: each member, learners included, has just answered with a release that supports the new version, and no node joins
//! meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;
use vaultdb_kv::{version, Command, NodeId, Versions};

use super::quorum::answering;
use super::registration::MembershipChanges;
use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::transport::link::Link;
use crate::transport::message::{Request, Response};

const CHECK_INTERVAL_MS: u64 = 250;
/// The first writes of a new cluster wait for its version.
const FIRST_CHECK_INTERVAL_MS: u64 = 5;
const PROPOSE_MS_MAX: u64 = 2_000;
const CERTIFICATE_CHECK_MS_MAX: u64 = 2_000;
const CERTIFICATE_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs for as long as consensus does.
pub async fn raise_version(changes: Arc<MembershipChanges>) {
    let context = &*changes.context;
    loop {
        let is_new = context.store.applied().version == version::UNSET;
        let interval_ms = if is_new { FIRST_CHECK_INTERVAL_MS } else { CHECK_INTERVAL_MS };
        context.tick(Duration::from_millis(interval_ms)).await;
        if !context.is_leader() || find_rise(context).is_none() {
            continue;
        }
        let lock = changes.lock.lock().await;
        let members: BTreeSet<NodeId> = context.membership().nodes().map(|(id, _)| *id).collect();
        // A member that was restarted with another release answers on a new connection, which tells what it supports now.
        if answering(context, &members).await != members {
            continue;
        }
        let Some(to) = find_rise(context) else { continue };
        if let Some(flaw) = find_unfit_certificate(context, &members).await {
            log::warn!("cannot raise the cluster version to {to}, which checks peers as etcd does: {flaw} (see docs/operate/upgrade.md)");
            drop(lock);
            sleep(CERTIFICATE_RETRY_PAUSE).await;
            continue;
        }
        let command = SharedCommand::new(Arc::new(Command::RaiseVersion { to }));
        let deadline = Instant::now() + Duration::from_millis(PROPOSE_MS_MAX);
        match changes.proposer.propose(std::iter::once(command), deadline).await.pop() {
            Some(Ok(_)) => log::info!("cluster version raised to {to}: all members support it"),
            // Proposing it twice is harmless.
            Some(Err(e)) => log::info!("cannot raise the cluster version to {to}: {e}"),
            None => {}
        }
    }
}

/// Returns why two members could no longer connect after the rise to [`version::STRICT_PEERS`].
async fn find_unfit_certificate(context: &Context, members: &BTreeSet<NodeId>) -> Option<String> {
    let is_due = context.store.cluster_version() + 1 == version::STRICT_PEERS;
    if !is_due || !matches!(context.connections.link, Link::OfOperator(_)) {
        return None;
    }
    let ask = |id: NodeId| async move {
        let answer = match id == context.me.id {
            true => Some(check_certificates(context).await),
            false => context.call_peer(id, Request::CheckCertificates, CERTIFICATE_CHECK_MS_MAX).await,
        };
        match answer {
            Some(Response::Done) => None,
            Some(Response::Refused(flaw)) => Some(flaw),
            _ => Some(format!("{} does not respond", context.peers.name(id))),
        }
    };
    join_all(members.iter().copied().map(ask)).await.into_iter().flatten().next()
}

/// Answers [`Request::CheckCertificates`].
pub async fn check_certificates(context: &Context) -> Response {
    let membership = context.membership();
    let mut calls = Vec::new();
    for (id, node) in membership.nodes().filter(|(id, _)| **id != context.me.id) {
        calls.push(async move {
            let greeted = context.connections.greet_strictly(*id, &node.addr.raft).await;
            greeted.err().map(|flaw| format!("{} cannot call {}: {flaw}", context.me.name, node.name))
        });
    }
    join_all(calls).await.into_iter().flatten().next().map_or(Response::Done, Response::Refused)
}

/// The next cluster version, if all members are reachable and support it.
fn find_rise(context: &Context) -> Option<u32> {
    let me = context.me.id;
    let peers = &context.peers;
    let membership = context.membership();
    let supported = membership.nodes().map(|(id, _)| match *id == me {
        true => Some(context.store.versions()),
        false => peers.versions(*id).filter(|_| peers.is_reachable(*id)),
    });
    next_version(context.store.applied().version, supported.collect::<Option<Vec<Versions>>>()?)
}

/// One step at a time, but a new cluster begins with the newest version.
fn next_version(current: u32, supported: Vec<Versions>) -> Option<u32> {
    let newest = Versions::common(supported)?;
    match current {
        version::UNSET => Some(newest),
        current => (newest > current).then_some(current + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_rises_one_step_once_all_support_it() {
        let upto =
            |newest: &[u32]| newest.iter().map(|newest| Versions { oldest: 1, newest: *newest }).collect();
        assert_eq!(next_version(6, upto(&[7, 7, 6])), None);
        assert_eq!(next_version(6, upto(&[7, 7, 7])), Some(7));
        assert_eq!(next_version(1, upto(&[6, 7, 6])), Some(2));
        assert_eq!(next_version(7, upto(&[7, 8, 7])), None);
        assert_eq!(next_version(version::UNSET, upto(&[7, 6, 7])), Some(6));
        assert_eq!(next_version(1, upto(&[])), None, "the membership is not known yet");
    }
}
