//! A leader hands over if a voter can do what it cannot: take new values, or apply entries. Its heartbeats still arrive, so the
//! others would never replace it by themselves. See `disk_watchdog` for a log that hangs.
//!
//! Invariant: the successor has caught up and has no such handicap itself, so leadership does not move back and forth.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;
use vaultdb_kv::{version, DiskBudget, NodeId};

use super::transfer::hand_over;
use crate::context::Context;
use crate::raft::type_config::index_of;
use crate::transport::message::{Ability, Request, Response};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks in a row at which the same committed entry was not applied.
const STALLED_CHECKS_MAX: u32 = 6;
const ANSWER_MS_MAX: u64 = 500;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handicap {
    /// `applied`: the index at the previous check. A voter that has reached it keeps up.
    DiskFull {
        applied: u64,
    },
    ApplyStalled {
        applied: u64,
    },
}

impl Handicap {
    fn is_overcome_by(self, voter: Ability) -> bool {
        match self {
            Handicap::DiskFull { applied } => voter.has_space && voter.applied >= applied,
            Handicap::ApplyStalled { applied } => voter.applied > applied,
        }
    }
}

pub fn ability(context: &Context, disk_budget: &DiskBudget) -> Ability {
    let has_space = !disk_budget.usage().is_some_and(|usage| usage.read_only);
    Ability { has_space, applied: *context.applied.borrow() }
}

/// Runs for as long as consensus does.
pub async fn watch_handicaps(context: Arc<Context>, disk_budget: Arc<DiskBudget>) {
    let (mut applied, mut stalled_checks) = (0, 0);
    loop {
        sleep(CHECK_INTERVAL).await;
        let committed = index_of(&context.raft.metrics().borrow_watched().local_committed);
        let own = ability(&context, &disk_budget);
        stalled_checks = if own.applied == applied && committed > applied { stalled_checks + 1 } else { 0 };
        let handicap = match stalled_checks >= STALLED_CHECKS_MAX {
            true => Some((Handicap::ApplyStalled { applied }, "applying entries has stalled")),
            false => (!own.has_space).then_some((Handicap::DiskFull { applied }, "the disk is nearly full")),
        };
        applied = own.applied;
        let Some((handicap, reason)) = handicap.filter(|_| context.is_leader()) else { continue };
        let Some(successor) = choose(handicap, ask_voters(&context).await) else { continue };
        log::warn!("{reason}: transferring leadership");
        if let Err(e) = hand_over(&context, successor, Instant::now() + HANDOVER_TIMEOUT).await {
            log::warn!("cannot transfer leadership: {e}");
        }
    }
}

/// The other voters that answer.
async fn ask_voters(context: &Context) -> Vec<(NodeId, Ability)> {
    if context.store.applied().version < version::ABILITIES {
        return Vec::new();
    }
    let ask = async |id| match context.call_peer(id, Request::GetAbility, ANSWER_MS_MAX).await {
        Some(Response::Ability(ability)) => Some((id, ability)),
        _ => None,
    };
    let voters: Vec<NodeId> = context.membership().voter_ids().filter(|id| *id != context.me.id).collect();
    join_all(voters.into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn choose(handicap: Handicap, voters: Vec<(NodeId, Ability)>) -> Option<NodeId> {
    let able = voters.into_iter().filter(|(_, voter)| handicap.is_overcome_by(*voter));
    able.max_by_key(|(_, voter)| (voter.has_space, voter.applied)).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successor_can_do_what_the_leader_cannot() {
        let chosen = |handicap, voters: &[(bool, u64)]| {
            choose(
                handicap,
                (1..)
                    .zip(voters.iter().map(|&(has_space, applied)| Ability { has_space, applied }))
                    .collect(),
            )
        };
        let (full, stalled) = (Handicap::DiskFull { applied: 10 }, Handicap::ApplyStalled { applied: 10 });
        assert_eq!(chosen(full, &[(false, 12), (true, 9)]), None);
        assert_eq!(chosen(full, &[(false, 12), (true, 10), (true, 11)]), Some(3));
        assert_eq!(chosen(stalled, &[(true, 10), (true, 9)]), None, "the entry is slow on all nodes");
        assert_eq!(chosen(stalled, &[(false, 12), (true, 10)]), Some(1));
        assert_eq!(chosen(stalled, &[(false, 12), (true, 11)]), Some(2));
    }
}
