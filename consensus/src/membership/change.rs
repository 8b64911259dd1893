//! Requested changes of one member: removal, promotion to voter, a new address.
//!
//! Invariant: a voter is removed only if a majority of those that stay answers and is up to date, so that the cluster accepts
//! writes before, during and after the change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use openraft::ChangeMembers;
use parking_lot::Mutex;
use vaultdb_kv::{AdminError, NodeId};

use super::quorum::{answering, check_quorum_without, lag_entries, settled_membership, Settled};
use super::registration::MembershipChanges;
use crate::api::{JoinRequest, MemberOrder, MemberReply};
use crate::context::Context;
use crate::leader_call::{run_on_leader, NotDone};
use crate::leadership::transfer::{best_successor, transfer_leadership};
use crate::log_entry::PeerNode;
use crate::transport::message::{Request, Response};

/// The answer to a change that this node began, and that another leader may complete.
type Begun = Mutex<Option<MemberReply>>;

pub async fn change_member(
    changes: &MembershipChanges,
    order: MemberOrder,
    deadline: Instant,
) -> Result<MemberReply, AdminError> {
    let begun = Begun::default();
    let remote = |deadline_ms| Request::ChangeMember { order: order.clone(), deadline_ms };
    let local = || change_member_here(changes, &order, &begun, deadline);
    let result = run_on_leader(&changes.context, deadline, local, remote, |response| match response {
        Response::ChangeMember(result) => Some(result),
        _ => None,
    });
    let result = result.await;
    let begun = begun.lock().clone();
    match (result, begun, &order) {
        (Err(AdminError::NoSuchMember { .. }), Some(done), MemberOrder::Remove { .. }) => Ok(done),
        (Err(AdminError::NoLeader), Some(_), _) => Err(AdminError::Unknown {
            reason: "the change started but was not confirmed before the deadline".into(),
        }),
        (result, _, _) => result,
    }
}

async fn change_member_here(
    changes: &MembershipChanges,
    order: &MemberOrder,
    begun: &Begun,
    deadline: Instant,
) -> Result<MemberReply, NotDone> {
    let _lock = changes.lock.lock().await;
    let settled = settled_membership(&changes.context).ok_or(NotDone::Retry)?;
    match order {
        MemberOrder::Remove { name } => remove(&changes.context, name, &settled, begun, deadline).await,
        MemberOrder::Promote { name } => promote(changes, name, &settled, begun).await,
        MemberOrder::Move { id, member } => move_member(changes, *id, member, &settled, begun).await,
    }
}

/// One step of the removal of all ids with this name. Done when none is left.
async fn remove(
    context: &Context,
    name: &str,
    settled: &Settled,
    begun: &Begun,
    deadline: Instant,
) -> Result<MemberReply, NotDone> {
    let ids = settled.ids(name);
    let latest = ids.last().ok_or_else(|| AdminError::NoSuchMember { name: name.to_owned() })?;
    let voters = settled.voters();
    let removed_voters: BTreeSet<NodeId> = ids.intersection(&voters).copied().collect();
    if !removed_voters.is_empty() {
        check_quorum_without(context, &voters, &removed_voters).await?;
    }
    if ids.contains(&context.me.id) {
        return resign(context, deadline).await;
    }
    begun.lock().get_or_insert(MemberReply { name: name.to_owned(), id: *latest, changed: true });
    let learners: BTreeSet<NodeId> = ids.difference(&removed_voters).copied().collect();
    let change = match learners.is_empty() {
        true => ChangeMembers::RemoveVoters(removed_voters),
        false => ChangeMembers::RemoveNodes(learners),
    };
    assert!(!voters.is_subset(&ids), "the last voter is being removed");
    log::info!("membership: {name} (id {latest}) is removed");
    settled.change(context, change).await?;
    // The next attempt sees whether more is to be done.
    Err(NotDone::Retry)
}

/// A leader that is to be removed first transfers leadership; its successor removes it.
async fn resign(context: &Context, deadline: Instant) -> Result<MemberReply, NotDone> {
    let successor = best_successor(context, deadline).await.ok_or_else(|| AdminError::WouldLoseQuorum {
        reason: "no other voter can take over as leader".into(),
    })?;
    match transfer_leadership(context, successor, deadline).await {
        // The successor may lead later, or another attempt may succeed.
        Ok(()) | Err(AdminError::Unknown { .. }) => Err(NotDone::Retry),
        Err(e) => Err(e.into()),
    }
}

async fn promote(
    changes: &MembershipChanges,
    name: &str,
    settled: &Settled,
    begun: &Begun,
) -> Result<MemberReply, NotDone> {
    let context = &*changes.context;
    let id = settled.ids(name).pop_last();
    let id = id.ok_or_else(|| AdminError::NoSuchMember { name: name.to_owned() })?;
    let reply = MemberReply { name: name.to_owned(), id, changed: begun.lock().is_some() };
    let voters = settled.voters();
    if voters.contains(&id) {
        return Ok(reply);
    }
    let conflict =
        |problem: &str| NotDone::from(AdminError::Conflict { reason: format!("\"{name}\" {problem}") });
    if !answering(context, &BTreeSet::from([id])).await.contains(&id) {
        return Err(conflict("does not respond"));
    }
    let lag = lag_entries(context, id);
    if lag.is_none_or(|entries| entries > changes.rules.trailing_entries_max) {
        let lag = lag.map_or("the whole log".into(), |entries| format!("{entries} entries"));
        return Err(conflict(&format!("is {lag} behind")));
    }
    begun.lock().get_or_insert(MemberReply { changed: true, ..reply });
    let node = settled.membership.get_node(&id).cloned().unwrap_or_default();
    let change = match node.stays_learner {
        true => ChangeMembers::SetNodes(BTreeMap::from([(id, PeerNode { stays_learner: false, ..node })])),
        // An earlier id of the same name loses its vote in the same change.
        false => {
            let earlier = settled.ids(name);
            let others = voters.into_iter().filter(|voter| !earlier.contains(voter));
            ChangeMembers::ReplaceAllVoters(others.chain([id]).collect())
        }
    };
    log::info!("membership: {name} (id {id}) is promoted");
    settled.change(context, change).await?;
    Err(NotDone::Retry)
}

async fn move_member(
    changes: &MembershipChanges,
    id: NodeId,
    member: &JoinRequest,
    settled: &Settled,
    begun: &Begun,
) -> Result<MemberReply, NotDone> {
    let known = settled.membership.get_node(&id).filter(|known| known.name == member.name);
    let known = known.ok_or_else(|| AdminError::NoSuchMember { name: member.name.clone() })?;
    let reply = MemberReply { name: known.name.clone(), id, changed: begun.lock().is_some() };
    if known.addr == member.addr {
        return Ok(reply);
    }
    // The registered address has to change as well: a join request made by a person is recognised by it.
    changes.register_founders().await?;
    let (registered, _) =
        changes.register(&member.name, member.instance.clone(), member.addr.clone()).await?;
    if registered != id {
        let reason = format!("\"{}\" is registered as node {registered}, not {id}", member.name);
        return Err(AdminError::Conflict { reason }.into());
    }
    begun.lock().get_or_insert(MemberReply { changed: true, ..reply });
    log::info!("{} (id {id}) moves from {} to {}", known.name, known.addr.raft, member.addr.raft);
    let node = PeerNode { addr: member.addr.clone(), ..known.clone() };
    settled.change(&changes.context, ChangeMembers::SetNodes(BTreeMap::from([(id, node)]))).await?;
    Err(NotDone::Retry)
}
