//! Checks whether this node may still take part in its cluster.
//!
//! Invariant: a node gives up only on proof. That it was removed, a peer reads from a membership that a quorum confirmed after
//! the question. That its release does not support the cluster version counts only if it never had contact with a member of its own
//! cluster. Nodes of another cluster prove nothing: its own members may be about to start.

use std::future::ready;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;
use vaultdb_kv::NodeId;

use crate::context::{Context, ShutdownReason};
use crate::identity::Member;
use crate::raft::type_config::{Membership, StoredMembership};
use crate::read_index::confirmation::ReadIndex;
use crate::split_brain::watch::StandingWatch;
use crate::transport::message::{ReadOnlyOption, Request, Response};
use crate::transport::peer_table::COPY_PROOF;

/// A node without contact to a leader asks after this time whether it is still a member, in milliseconds. With the
/// usual timeouts it asks sooner, because a removed node holds the requests of clients until it knows.
const ASK_AFTER_MS: u64 = 2_000;
const ASK_PAUSE_MS: u64 = 1_000;
/// How long a peer may take to apply the confirmed membership, in milliseconds.
const APPLY_MS_MAX: u64 = 2_000;
/// How long an answer may take, in milliseconds: the peer asks its leader first.
const ANSWER_MS_MAX: u64 = 2 * APPLY_MS_MAX;

/// Why this node may no longer take part; `None` while it may. `leaderless`: time since it last heard from a leader. `asked`:
/// when the others were asked last.
pub async fn check_removal(
    context: &Context,
    membership: &StoredMembership,
    leaderless: Duration,
    asked: &mut Option<Instant>,
) -> Option<ShutdownReason> {
    let me = &context.me;
    let seems_removed =
        !context.is_leader() && membership.log_id().is_some() && membership.get_node(&me.id).is_none();
    let pause = Duration::from_millis(ASK_PAUSE_MS);
    let ask_after = context.timing.election_timeout_max().min(Duration::from_millis(ASK_AFTER_MS));
    if (seems_removed || leaderless >= ask_after) && asked.is_none_or(|asked| asked.elapsed() >= pause) {
        let ask = |id| context.call_peer(id, Request::GetMembership, ANSWER_MS_MAX);
        let answers: FuturesUnordered<_> = context.known_peers(membership).into_iter().map(ask).collect();
        let is_removed = answers.any(|answer| ready(matches!(answer, Some(Response::IsMember(false))))).await;
        *asked = Some(Instant::now());
        if is_removed {
            let reason = format!(
                "{} (id {}) was removed from cluster {}: to join again, empty its data directory and give it peers",
                me.name, me.id, me.cluster_id
            );
            return Some(ShutdownReason { reason, is_removed: true });
        }
    }
    let reason = other_version(context, leaderless)?;
    Some(ShutdownReason { reason, is_removed: false })
}

fn other_version(context: &Context, leaderless: Duration) -> Option<String> {
    if leaderless < Duration::from_millis(ASK_AFTER_MS) || context.peers.had_any_contact() {
        return None;
    }
    let (peer, version) = context.peers.other_version()?;
    let peer = context.peers.name(peer);
    let supported = context.store.versions();
    Some(format!(
        "the cluster has version {version} according to {peer}, but this release supports versions {supported}: start a release \
         that supports version {version}"
    ))
}

/// Dismisses a node that its peers refuse because its original is running.
pub async fn check_copy(
    context: &Context,
    standing: &StandingWatch,
    leaderless: Duration,
) -> Option<ShutdownReason> {
    let original = context.peers.original().filter(|_| leaderless >= COPY_PROOF)?;
    standing.remember_original(original.clone()).await;
    let Member { id, name, .. } = &context.me;
    let reason = format!(
        "this data directory is a copy: {name} (id {id}) is running at {original}. {}",
        context.mode.ways_out_of_a_copy()
    );
    Some(ShutdownReason { reason, is_removed: false })
}

/// Whether a node is a member, confirmed by a quorum after the call began.
pub async fn is_member(context: &Context, read_index: &ReadIndex, id: NodeId) -> Result<bool, String> {
    Ok(confirmed_membership(context, read_index).await?.get_node(&id).is_some())
}

/// Has every change that was committed before the call began.
pub async fn confirmed_membership(context: &Context, read_index: &ReadIndex) -> Result<Membership, String> {
    let index = read_index.get(ReadOnlyOption::Quorum).await?;
    let mut applied = context.applied.clone();
    let reached = applied.wait_for(|applied| *applied >= index);
    match timeout(Duration::from_millis(APPLY_MS_MAX), reached).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) => return Err("consensus stopped".into()),
        Err(_) => return Err("this node lags behind".into()),
    }
    context.applied_membership()
}
