//! Changes of the membership that the leader makes by itself: it promotes learners that have caught up, completes changes of
//! an earlier leader, and removes learners that cannot return and, if configured, dead members.
//!
//! Invariants: a node that lost its disk takes over the vote of its old id in one change of the membership, and only once it
//! has caught up. After a promotion, any one voter may fail. The loss of the quorum or of a whole zone removes nobody.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Precondition};
use vaultdb_kv::{failpoint, majority, NodeId};

use super::observations::Observations;
use super::quorum::{answering, check_quorum_without};
use super::registration::MembershipChanges;
use crate::log_entry::PeerNode;
use crate::raft::type_config::{Membership, TypeConfig};
use crate::site::is_in_lost_zone;
use crate::transport::peer_table::PeerTable;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Dead members are never removed below this number of voters: two tolerate no more failures than one.
const VOTERS_MIN: usize = 3;

pub async fn run(changes: Arc<MembershipChanges>) {
    let mut observations = Observations::default();
    let mut leadership = changes.context.leadership.subscribe();
    loop {
        if !changes.context.is_leader() {
            observations = Observations::default();
            // The sender lives as long as the context.
            drop(leadership.wait_for(|leadership| leadership.is_local).await);
        }
        // Nodes that join together are promoted one right after the other.
        if !make_change(&changes, &mut observations).await {
            changes.context.tick(CHECK_INTERVAL).await;
        }
    }
}

/// Returns whether the membership has changed.
async fn make_change(changes: &MembershipChanges, observations: &mut Observations) -> bool {
    let _lock = changes.lock.lock().await;
    let Some((change, unchanged)) = find_change(changes, observations) else { return false };
    if !is_safe(changes, &change).await {
        return false;
    }
    let described = change.describe(&changes.context.peers);
    log::info!("membership: {described}");
    // If another leader has changed the membership meanwhile, this change could undo that.
    let changed =
        changes.context.raft.change_membership_if(change.clone().into_openraft(), false, [unchanged]).await;
    changed.inspect_err(|e| log::info!("membership: {described}: {e} (retrying)")).is_ok()
}

/// Asks the nodes on which a change of the voters depends: one with a recent contact may be dead by now.
async fn is_safe(changes: &MembershipChanges, change: &Change) -> bool {
    let context = &*changes.context;
    match change {
        Change::Promote { id, voters } => {
            let living = answering(context, voters).await;
            living.contains(id) && tolerates_failure(voters.len(), living.len())
        }
        Change::RemoveDead { id, is_voter: true } => {
            let voters = context.membership().voter_ids().collect();
            check_quorum_without(context, &voters, &BTreeSet::from([*id])).await.is_ok()
        }
        Change::Complete { .. }
        | Change::RemoveReplaced { .. }
        | Change::RemoveDead { is_voter: false, .. } => true,
    }
}

/// Whether a majority of the voters stays when any one of the living fails. The second voter of a cluster is no worse than
/// none, and needed for a third.
fn tolerates_failure(voters: usize, living: usize) -> bool {
    voters == 2 || living > majority(voters)
}

/// The next change, and the condition that the membership is still the one it was derived from.
fn find_change(
    changes: &MembershipChanges,
    observations: &mut Observations,
) -> Option<(Change, Precondition<TypeConfig>)> {
    let MembershipChanges { context, rules, .. } = changes;
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    let membership = metrics.membership_config.membership();
    let last = metrics.last_log_index.unwrap_or(0);
    let alive = |id| context.peers.had_contact_within(id, Duration::from_millis(rules.contact_ms_max));
    let caught_up = |id| {
        let matched = replication.get(&id).and_then(|m| m.as_ref()).map(|m| m.index());
        matched.is_some_and(|m| m + rules.trailing_entries_max >= last)
    };
    let ready = membership.non_write_voter_ids().filter(|id| alive(*id) && caught_up(*id)).collect();
    let members = membership.nodes().map(|(id, _)| *id);
    observations.update(members.filter(|id| !is_excused(changes, *id)).collect(), ready);
    // openraft makes one change at a time: wait until the last one is committed.
    if metrics.membership_config.log_id() != metrics.committed_membership_config.log_id() {
        return None;
    }
    let view = View {
        alive: &|id| id == context.me.id || alive(id),
        ready: &|id| observations.is_ready(id, Duration::from_millis(rules.stable_ms_min)),
        dead: &|id| {
            let silent = observations.silence(id, context.peers.last_sign_of_life(id));
            let dead = |ms| silent >= Duration::from_millis(ms);
            id != context.me.id && rules.removal_timeout_ms().is_some_and(dead)
        },
        latest: &|name| context.store.registered(name).map(|(latest, _, _)| latest),
    };
    let change = next_change(membership, &view);
    let held_back = promotable(membership, &view).next().filter(|_| change.is_none());
    if let Some(id) = held_back.filter(|_| observations.held_back != held_back) {
        log::warn!(
            "{} has caught up but stays a learner: if it voted, one more failure could stop the cluster. \
             Restart or remove the voters that are down",
            context.peers.name(id)
        );
    }
    observations.held_back = held_back;
    let change = change?;
    change.assert_valid(membership, context.me.id);
    let last_membership_log_id = *metrics.membership_config.log_id();
    Some((change, Precondition::LastMembershipLogId { last_membership_log_id }))
}

/// Whether the silence of a member says nothing about that member: the quorum is lost, or its whole zone, without which the cluster
/// would not survive the loss of another one. The silence is counted anew afterwards.
fn is_excused(MembershipChanges { context, rules, .. }: &MembershipChanges, id: NodeId) -> bool {
    let Some(timeout_ms) = rules.removal_timeout_ms() else { return false };
    // The loss must be noticed before the first member counts as dead.
    let limit = Duration::from_millis(rules.contact_ms_max.min(timeout_ms / 2));
    let is_alive = |id| id == context.me.id || context.peers.had_contact_within(id, limit);
    let (living, silent): (Vec<_>, Vec<_>) = context.membership().voter_ids().partition(|id| is_alive(*id));
    living.len() <= silent.len()
        || (is_in_lost_zone(&context.sites(), id, is_alive) && !failpoint::is_on("lost-zone-removed"))
}

/// What the leader knows of the members, as input of [`next_change`].
struct View<'a> {
    /// Had a recent contact.
    alive: &'a dyn Fn(NodeId) -> bool,
    /// A learner that has been alive and caught up for long enough.
    ready: &'a dyn Fn(NodeId) -> bool,
    /// Silent for longer than the configured limit.
    dead: &'a dyn Fn(NodeId) -> bool,
    /// The id that was allotted to a name last; earlier ones cannot return.
    latest: &'a dyn Fn(&str) -> Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    /// Leaves a joint configuration that an earlier leader left between its two steps.
    Complete {
        voters: BTreeSet<NodeId>,
    },
    /// Makes a learner a voter and replaces earlier ids of its name.
    Promote {
        id: NodeId,
        voters: BTreeSet<NodeId>,
    },
    /// Removes a learner whose name has a later id.
    RemoveReplaced {
        id: NodeId,
    },
    RemoveDead {
        id: NodeId,
        is_voter: bool,
    },
}

impl Change {
    /// Checks what [`next_change`] guarantees for any membership. A committed mistake here could cost the quorum for good.
    fn assert_valid(&self, before: &Membership, leader: NodeId) {
        let old_voters: BTreeSet<NodeId> = before.voter_ids().collect();
        let is_valid = match self {
            Change::Complete { voters } => voters.is_subset(&old_voters),
            Change::Promote { id, voters } => voters.difference(&old_voters).eq([id]),
            Change::RemoveDead { id, is_voter: true } => *id != leader && old_voters.len() > VOTERS_MIN,
            Change::RemoveReplaced { id } | Change::RemoveDead { id, is_voter: false } => {
                *id != leader && !old_voters.contains(id)
            }
        };
        assert!(is_valid, "{self:?} is not a valid change of the voters {old_voters:?}");
    }

    fn into_openraft(self) -> ChangeMembers<NodeId, PeerNode> {
        match self {
            Change::Complete { voters } | Change::Promote { voters, .. } => {
                ChangeMembers::ReplaceAllVoters(voters)
            }
            Change::RemoveDead { id, is_voter: true } => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            Change::RemoveReplaced { id } | Change::RemoveDead { id, is_voter: false } => {
                ChangeMembers::RemoveNodes(BTreeSet::from([id]))
            }
        }
    }

    fn describe(&self, peers: &PeerTable) -> String {
        let names =
            |ids: &BTreeSet<NodeId>| ids.iter().map(|id| peers.name(*id)).collect::<Vec<_>>().join(", ");
        match self {
            Change::Complete { voters } => format!("completing the change to the voters {}", names(voters)),
            Change::Promote { id, voters } => {
                format!("{} has caught up, the voters become {}", peers.name(*id), names(voters))
            }
            Change::RemoveReplaced { id } => {
                format!("{} was replaced, and its id {id} is removed", peers.name(*id))
            }
            Change::RemoveDead { id, .. } => {
                format!("{} has been unreachable for too long and is removed", peers.name(*id))
            }
        }
    }
}

fn next_change(membership: &Membership, view: &View<'_>) -> Option<Change> {
    match membership.get_joint_config().as_slice() {
        [_] => {}
        [.., target] => return Some(Change::Complete { voters: target.clone() }),
        [] => return None,
    }
    let replaced =
        |id: &NodeId| !(view.alive)(*id) && latest_id(membership, view, *id).is_some_and(|l| l > *id);
    if let Some(id) = membership.non_write_voter_ids().find(replaced) {
        return Some(Change::RemoveReplaced { id });
    }
    let promotions = promotable(membership, view).map(|id| (id, voters_with(membership, view, id)));
    let is_safe = |voters: &BTreeSet<NodeId>| {
        tolerates_failure(voters.len(), voters.iter().filter(|voter| (view.alive)(**voter)).count())
    };
    if let Some((id, voters)) = promotions.into_iter().find(|(_, voters)| is_safe(voters)) {
        return Some(Change::Promote { id, voters });
    }
    find_dead(membership, view)
}

fn latest_id(membership: &Membership, view: &View<'_>, id: NodeId) -> Option<NodeId> {
    membership.get_node(&id).and_then(|node| (view.latest)(&node.name))
}

/// The learners that are ready to vote and may.
fn promotable<'a>(membership: &'a Membership, view: &'a View<'_>) -> impl Iterator<Item = NodeId> + 'a {
    let stays_learner = |id| membership.get_node(&id).is_some_and(|node| node.stays_learner);
    membership.non_write_voter_ids().filter(move |id| {
        (view.ready)(*id) && !stays_learner(*id) && latest_id(membership, view, *id) == Some(*id)
    })
}

/// The voters after the promotion of a learner. It replaces earlier ids of its name; if there are none, a dead voter.
fn voters_with(membership: &Membership, view: &View<'_>, id: NodeId) -> BTreeSet<NodeId> {
    let name = |id: NodeId| membership.get_node(&id).map(|node| &node.name);
    let (earlier, mut voters): (BTreeSet<_>, BTreeSet<_>) =
        membership.voter_ids().partition(|voter| name(*voter) == name(id));
    if earlier.is_empty() {
        let dead = voters.iter().copied().find(|voter| (view.dead)(*voter));
        voters.retain(|voter| Some(*voter) != dead);
    }
    voters.insert(id);
    voters
}

/// A dead learner, or a dead voter if the others keep a quorum without it.
fn find_dead(membership: &Membership, view: &View<'_>) -> Option<Change> {
    if let Some(id) = membership.non_write_voter_ids().find(|id| (view.dead)(*id)) {
        return Some(Change::RemoveDead { id, is_voter: false });
    }
    let id = membership.voter_ids().find(|id| (view.dead)(*id))?;
    let voters = membership.voter_ids().count();
    let living = membership.voter_ids().filter(|voter| *voter != id && (view.alive)(*voter)).count();
    // A majority of all voters has to commit the change, and a majority of those that stay everything after it.
    (voters > VOTERS_MIN && living >= majority(voters)).then_some(Change::RemoveDead { id, is_voter: true })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Ids with their names; the voters are given as one set, or two while a change is under way.
    fn membership(voters: &[&[NodeId]], nodes: &[(NodeId, &str)]) -> Membership {
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let node = |name: &str| PeerNode {
            name: name.into(),
            stays_learner: name.ends_with("lasting"),
            ..PeerNode::default()
        };
        let nodes = nodes.iter().map(|(id, name)| (*id, node(name)));
        Membership::new(voters, nodes.collect::<BTreeMap<_, _>>()).expect("valid")
    }

    const NODES: &[(NodeId, &str)] = &[(1, "a"), (2, "b"), (3, "c"), (4, "c"), (5, "c")];

    /// The next change if these nodes are ready to vote and these are dead; the others are alive.
    fn change(
        voters: &[&[NodeId]],
        nodes: &[(NodeId, &str)],
        ready: &[NodeId],
        dead: &[NodeId],
    ) -> Option<Change> {
        let view = View {
            alive: &|id| !dead.contains(&id),
            ready: &|id| ready.contains(&id),
            dead: &|id| dead.contains(&id),
            latest: &|name| nodes.iter().filter(|(_, n)| *n == name).map(|(id, _)| *id).max(),
        };
        next_change(&membership(voters, nodes), &view)
    }

    /// A change that an earlier leader began is completed before anything else.
    #[test]
    fn a_joint_configuration_is_completed_first() {
        let half = change(&[&[1, 2, 3], &[1, 2, 5]], NODES, &[4, 5], &[4]);
        assert_eq!(half, Some(Change::Complete { voters: BTreeSet::from([1, 2, 5]) }));
    }

    /// The latest id of a name takes over the vote of the earliest; the ones in between are removed.
    #[test]
    fn the_latest_id_of_a_name_replaces_the_earlier_ones() {
        let wiped_twice = change(&[&[1, 2, 3]], NODES, &[5], &[3, 4]);
        assert_eq!(wiped_twice, Some(Change::RemoveReplaced { id: 4 }));
        let rest: Vec<_> = NODES.iter().copied().filter(|(id, _)| *id != 4).collect();
        let wiped = change(&[&[1, 2, 3]], &rest, &[5], &[3]);
        assert_eq!(wiped, Some(Change::Promote { id: 5, voters: BTreeSet::from([1, 2, 5]) }));
    }

    /// A node that is to stay a learner is never promoted.
    #[test]
    fn a_learner_is_promoted_once_it_is_ready() {
        let nodes = &NODES[..3];
        assert_eq!(change(&[&[1, 2]], nodes, &[], &[]), None);
        let promoted = change(&[&[1, 2]], nodes, &[3], &[]);
        assert_eq!(promoted, Some(Change::Promote { id: 3, voters: BTreeSet::from([1, 2, 3]) }));
        let lasting = [(1, "a"), (2, "b"), (3, "lasting")];
        assert_eq!(change(&[&[1, 2]], &lasting, &[3], &[]), None);
    }

    #[test]
    fn a_promotion_never_lowers_fault_tolerance() {
        let nodes: &[(NodeId, &str)] = &[(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "e"), (6, "f")];
        // Silent, but not long enough to be removed.
        let promoted = |voters: &[NodeId], id: NodeId, silent: &[NodeId]| {
            let view = View {
                alive: &|id| !silent.contains(&id),
                ready: &|ready| ready == id,
                dead: &|_| false,
                latest: &|name| nodes.iter().find(|(_, n)| *n == name).map(|(id, _)| *id),
            };
            next_change(&membership(&[voters], &nodes[..id as usize]), &view).is_some()
        };
        assert!(promoted(&[1], 2, &[]) && promoted(&[1, 2], 3, &[]) && promoted(&[1, 2, 3], 4, &[]));
        assert!(!promoted(&[1, 2, 3], 4, &[3]), "of four voters three would be needed, and three live");
        assert!(promoted(&[1, 2, 3, 4], 5, &[4]));
        assert!(promoted(&[1, 2, 3, 4, 5], 6, &[5]));
        assert!(!promoted(&[1, 2, 3, 4, 5], 6, &[4, 5]));
        let replaces_dead = change(&[&[1, 2, 3]], &nodes[..4], &[4], &[3]);
        assert_eq!(replaces_dead, Some(Change::Promote { id: 4, voters: BTreeSet::from([1, 2, 4]) }));
    }

    /// One at a time, and only while a quorum of reachable voters and at least three voters stay.
    #[test]
    fn the_dead_are_removed_while_a_quorum_stays() {
        let nodes: &[(NodeId, &str)] = &[(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "e"), (6, "f")];
        let dead = |id, is_voter| Some(Change::RemoveDead { id, is_voter });
        assert_eq!(change(&[&[1, 2, 3, 4, 5]], nodes, &[], &[]), None);
        assert_eq!(change(&[&[1, 2, 3, 4, 5]], nodes, &[], &[4, 5, 6]), dead(6, false));
        assert_eq!(change(&[&[1, 2, 3, 4, 5]], &nodes[..5], &[], &[4, 5]), dead(4, true));
        assert_eq!(
            change(&[&[1, 2, 3, 5]], &[nodes[0], nodes[1], nodes[2], nodes[4]], &[], &[5]),
            dead(5, true)
        );
        assert_eq!(change(&[&[1, 2, 3]], &nodes[..3], &[], &[3]), None, "two voters tolerate nothing");
        assert_eq!(change(&[&[1, 2, 3, 4]], &nodes[..4], &[], &[3, 4]), None, "no quorum for the change");
        assert_eq!(change(&[&[1, 2, 3, 4, 5]], &nodes[..5], &[], &[2, 3, 4, 5]), None, "no quorum");
    }
}
