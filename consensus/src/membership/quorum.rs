//! What must hold before the leader changes the voters: the last change is complete, and a quorum stays.

use std::collections::BTreeSet;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::{ChangeMembers, Precondition, ServerState};
use vaultdb_kv::{majority, AdminError, NodeId};

use crate::context::Context;
use crate::leader_call::NotDone;
use crate::log_entry::PeerNode;
use crate::raft::type_config::{Membership, TypeConfig};
use crate::transport::message::Request;

const PING_MS_MAX: u64 = 1_000;
/// A voter that lacks more entries than this could not commit a change soon, so it does not count for a quorum.
const LAG_ENTRIES_MAX: u64 = 10_000;

/// A membership whose last change is committed and complete.
pub struct Settled {
    pub membership: Membership,
    unchanged: Precondition<TypeConfig>,
}

impl Settled {
    /// Several if a node returned under a new id.
    pub fn ids(&self, name: &str) -> BTreeSet<NodeId> {
        self.membership.nodes().filter(|(_, node)| node.name == name).map(|(id, _)| *id).collect()
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.membership.voter_ids().collect()
    }

    /// Makes the change unless the membership has changed meanwhile.
    pub async fn change(
        &self,
        context: &Context,
        change: ChangeMembers<NodeId, PeerNode>,
    ) -> Result<(), NotDone> {
        match context.raft.change_membership_if(change, false, [self.unchanged.clone()]).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(e)) => {
                log::info!("membership: not changed yet: {e}");
                Err(NotDone::Retry)
            }
            Err(RaftError::Fatal(_)) => Err(AdminError::Unavailable.into()),
        }
    }
}

/// `None` while a change is in progress.
pub fn settled_membership(context: &Context) -> Option<Settled> {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let effective = &metrics.membership_config;
    let last_membership_log_id = *effective.log_id();
    if last_membership_log_id != *metrics.committed_membership_config.log_id() {
        return None;
    }
    let membership = effective.membership().clone();
    if membership.get_joint_config().len() != 1 {
        return None;
    }
    Some(Settled { membership, unchanged: Precondition::LastMembershipLogId { last_membership_log_id } })
}

/// Checks that voters can be removed: a majority of those that stay answers now and is up to date, and so does a majority
/// of all voters, which has to commit the change. To be retried while a new leader does not know the lag of the others.
pub async fn check_quorum_without(
    context: &Context,
    voters: &BTreeSet<NodeId>,
    removed: &BTreeSet<NodeId>,
) -> Result<(), NotDone> {
    let staying: BTreeSet<NodeId> = voters.difference(removed).copied().collect();
    let lost = |reason: String| Err(AdminError::WouldLoseQuorum { reason }.into());
    if staying.is_empty() {
        return lost("it is the only voter".into());
    }
    let answering = answering(context, voters).await;
    let lag = |id: &NodeId| match *id == context.me.id {
        true => Some(0),
        false => lag_entries(context, *id),
    };
    let lags: Vec<Option<u64>> = staying.intersection(&answering).map(lag).collect();
    let ready = lags.iter().filter(|lag| lag.is_some_and(|lag| lag <= LAG_ENTRIES_MAX)).count();
    let unknown = lags.iter().filter(|lag| lag.is_none()).count();
    let needed = majority(staying.len());
    if ready < needed && ready + unknown >= needed {
        return Err(NotDone::Retry);
    }
    if ready < needed {
        return lost(format!(
            "of the {} remaining voters, {ready} are reachable and up to date, but {needed} are needed",
            staying.len()
        ));
    }
    let needed = majority(voters.len());
    if answering.len() < needed {
        return lost(format!(
            "of the {} voters, {} are reachable, but {needed} are needed for a change",
            voters.len(),
            answering.len()
        ));
    }
    Ok(())
}

/// Those of the nodes that answer a ping now.
pub async fn answering(context: &Context, ids: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let asked = ids.iter().map(|id| async move {
        let answers =
            *id == context.me.id || context.call_peer(*id, Request::Ping, PING_MS_MAX).await.is_some();
        answers.then_some(*id)
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// How many entries a node's log lacks; `None` while this leader does not know.
pub fn lag_entries(context: &Context, id: NodeId) -> Option<u64> {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let matched = metrics.replication.as_ref()?.get(&id)?.as_ref()?.index();
    Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matched))
}

/// The voters of which a majority is enough, whichever node fails next.
///
/// Until a change is complete, a majority of the old voters may be needed as well. It is complete when the leader has committed the
/// new configuration. Another node may count it as complete once it has that configuration from the leader: whichever of the two
/// fails, the other one continues with it.
pub fn voters_in_force(
    state: ServerState,
    effective: &Membership,
    committed: &Membership,
) -> BTreeSet<NodeId> {
    let membership = if state == ServerState::Leader { committed } else { effective };
    membership.get_joint_config().first().cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn membership(voters: &[&[NodeId]]) -> Membership {
        let sets: Vec<BTreeSet<NodeId>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<NodeId, PeerNode> = (1..=3).map(|id| (id, PeerNode::default())).collect();
        Membership::new(sets, nodes).expect("valid")
    }

    /// When two voters become three, the third counts only once one of the first two may fail. A voter that is being removed
    /// counts until the end.
    #[test]
    fn a_majority_of_the_voters_in_force_is_enough() {
        let (two, three) = (membership(&[&[1, 2]]), membership(&[&[1, 2, 3]]));
        let (grows, shrinks) = (membership(&[&[1, 2], &[1, 2, 3]]), membership(&[&[1, 2, 3], &[1, 2]]));
        let voters = |state, effective: &Membership, committed: &Membership| {
            voters_in_force(state, effective, committed).into_iter().collect::<Vec<_>>()
        };
        for state in [ServerState::Leader, ServerState::Follower] {
            assert_eq!(voters(state, &grows, &two), [1, 2], "{state:?}");
            assert_eq!(voters(state, &grows, &grows), [1, 2], "{state:?}");
            assert_eq!(voters(state, &three, &three), [1, 2, 3], "{state:?}");
            assert_eq!(voters(state, &shrinks, &shrinks), [1, 2, 3], "{state:?}");
            assert_eq!(voters(state, &two, &two), [1, 2], "{state:?}");
        }
        assert_eq!(
            voters(ServerState::Leader, &three, &grows),
            [1, 2],
            "no other node may have the new configuration"
        );
        assert_eq!(voters(ServerState::Follower, &three, &grows), [1, 2, 3]);
    }
}
