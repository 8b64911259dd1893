//! The leader raises the cluster version: see [`vaultdb_kv::version`].
//!
//! Invariant: for a version above [`version::PEER_MIN`], each member, learners included, has just answered with a release that supports
//! it, and no node joins meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_kv::{version, Command, NodeId, Versions};

use super::quorum::answering;
use super::registration::MembershipChanges;
use crate::context::Context;
use crate::log_entry::SharedCommand;

const CHECK_INTERVAL_MS: u64 = 250;
/// Writes wait until the cluster has the version [`version::PEER_MIN`].
const FIRST_CHECK_INTERVAL_MS: u64 = 5;
/// A new cluster waits for all its founders during this many checks, so that it can begin with the newest version.
const FOUNDER_CHECKS_MAX: u32 = 100;
const PROPOSE_MS_MAX: u64 = 2_000;

/// Runs for as long as consensus does.
pub async fn raise_version(changes: Arc<MembershipChanges>) {
    let context = &*changes.context;
    let mut founder_checks = 0;
    loop {
        let is_old = context.store.applied().version < version::PEER_MIN;
        let interval_ms = if is_old { FIRST_CHECK_INTERVAL_MS } else { CHECK_INTERVAL_MS };
        context.tick(Duration::from_millis(interval_ms)).await;
        if !context.is_leader() {
            continue;
        }
        match context.store.applied().version {
            version::UNSET if founder_checks < FOUNDER_CHECKS_MAX => founder_checks += 1,
            current if current < version::PEER_MIN => {
                propose(&changes, version::PEER_MIN).await;
                continue;
            }
            _ => {}
        }
        if find_rise(context).is_none() {
            continue;
        }
        let _lock = changes.lock.lock().await;
        let members: BTreeSet<NodeId> = context.membership().nodes().map(|(id, _)| *id).collect();
        // A member that was restarted with another release answers on a new connection, which tells what it supports now.
        if answering(context, &members).await != members {
            continue;
        }
        if let Some(to) = find_rise(context) {
            propose(&changes, to).await;
        }
    }
}

async fn propose(changes: &MembershipChanges, to: u32) {
    let command = SharedCommand::new(Arc::new(Command::RaiseVersion { to }));
    let deadline = Instant::now() + Duration::from_millis(PROPOSE_MS_MAX);
    match changes.proposer.propose(std::iter::once(command), deadline).await.pop() {
        Some(Ok(_)) => log::info!("cluster version raised to {to}"),
        // Proposing it twice is harmless.
        Some(Err(e)) => log::info!("cannot raise the cluster version to {to}: {e}"),
        None => {}
    }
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
        assert_eq!(next_version(7, upto(&[8, 8, 7])), None);
        assert_eq!(next_version(7, upto(&[9, 9, 9])), Some(8));
        assert_eq!(next_version(version::UNSET, upto(&[8, 7, 8])), Some(7));
        assert_eq!(next_version(7, upto(&[])), None, "the membership is not known yet");
    }
}
