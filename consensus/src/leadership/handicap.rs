//! A leader hands over if a voter can do what it cannot: take new values, or apply entries. Its heartbeats still arrive, so the
//! others would never replace it by themselves. See `disk_watchdog` for a log that hangs.
//!
//! Invariant: the successor has caught up and has no such handicap itself, so leadership does not move back and forth.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;
use vaultdb_kv::{DiskBudget, NodeId};

use super::transfer::hand_over;
use crate::context::Context;
use crate::raft::type_config::index_of;
use crate::site::Rank;
use crate::transport::message::{Ability, Request, Response};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks in a row at which the same committed entry was not applied.
const STALLED_CHECKS_MAX: u32 = 6;
const ANSWER_MS_MAX: u64 = 500;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// What a successor must have.
#[derive(Debug, Clone, Copy)]
struct Need {
    space: bool,
    applied: u64,
}

/// Committed entries that this node does not get applied.
#[derive(Debug, Clone, Copy)]
struct Stall {
    /// When it was first seen. A voter that has applied less may be busy with the same slow entry.
    committed: u64,
    checks: u32,
}

pub fn ability(context: &Context, disk_budget: &DiskBudget) -> Ability {
    let has_space = !disk_budget.usage().is_some_and(|usage| usage.read_only);
    Ability { has_space, applied: *context.applied.borrow() }
}

/// Runs for as long as consensus does.
pub async fn watch_handicaps(context: Arc<Context>, disk_budget: Arc<DiskBudget>) {
    let (mut applied, mut stall) = (0, None);
    loop {
        sleep(CHECK_INTERVAL).await;
        let committed = index_of(&context.raft.metrics().borrow_watched().local_committed);
        let own = ability(&context, &disk_budget);
        let before = std::mem::replace(&mut applied, own.applied);
        stall = (applied == before && committed > applied).then(|| match stall {
            Some(Stall { committed, checks }) => Stall { committed, checks: checks.saturating_add(1) },
            None => Stall { committed, checks: 1 },
        });
        let (need, reason) = match stall {
            _ if !context.is_leader() => continue,
            Some(Stall { committed, checks: STALLED_CHECKS_MAX.. }) => {
                (Need { space: false, applied: committed }, "applying entries has stalled")
            }
            // A voter that is where this node was at the previous check keeps up.
            _ if !own.has_space => (Need { space: true, applied: before }, "the disk is nearly full"),
            _ => continue,
        };
        let Some(successor) = choose(need, ask_voters(&context).await, |id| context.sites.rank(id)) else {
            continue;
        };
        log::warn!("{reason}: transferring leadership");
        if let Err(e) = hand_over(&context, successor, Instant::now() + HANDOVER_TIMEOUT).await {
            log::warn!("cannot transfer leadership: {e}");
        }
    }
}

/// The other voters that answer.
pub(super) async fn ask_voters(context: &Context) -> Vec<(NodeId, Ability)> {
    let ask = async |id| match context.call_peer(id, Request::GetAbility, ANSWER_MS_MAX).await {
        Some(Response::Ability(ability)) => Some((id, ability)),
        _ => None,
    };
    let voters: Vec<NodeId> = context.membership().voter_ids().filter(|id| *id != context.me.id).collect();
    join_all(voters.into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn choose(need: Need, voters: Vec<(NodeId, Ability)>, rank: impl Fn(NodeId) -> Rank) -> Option<NodeId> {
    let able = voters
        .into_iter()
        .filter(|(_, voter)| voter.applied >= need.applied && (voter.has_space || !need.space));
    able.max_by_key(|(id, voter)| (voter.has_space, rank(*id), voter.applied)).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successor_can_do_what_the_leader_cannot() {
        let chosen = |need, voters: &[(bool, u64)]| {
            choose(
                need,
                (1..)
                    .zip(voters.iter().map(|&(has_space, applied)| Ability { has_space, applied }))
                    .collect(),
                |id| if id == 4 { Rank::Tiebreaker } else { Rank::Priority(0) },
            )
        };
        let (full, stalled) = (Need { space: true, applied: 10 }, Need { space: false, applied: 11 });
        assert_eq!(chosen(full, &[(false, 12), (true, 9)]), None);
        assert_eq!(chosen(full, &[(false, 12), (true, 10), (true, 11)]), Some(3));
        assert_eq!(chosen(full, &[(false, 12), (true, 9), (true, 10), (true, 12)]), Some(3));
        assert_eq!(chosen(full, &[(false, 12), (true, 9), (true, 9), (true, 12)]), Some(4));
        assert_eq!(chosen(stalled, &[(true, 10), (true, 9)]), None, "the entry is slow on all nodes");
        assert_eq!(chosen(stalled, &[(false, 12), (true, 10)]), Some(1));
        assert_eq!(chosen(stalled, &[(false, 12), (true, 11)]), Some(2));
    }
}
