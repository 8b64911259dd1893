//! A leader refuses new values unless a majority has space for them. Otherwise they would stay in its log, and no delete after
//! them could be committed.

use std::sync::Arc;
use std::time::Duration;

use vaultdb_kv::{DiskBudget, NodeId};

use super::handicap::ask_voters;
use crate::context::Context;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for as long as consensus does.
pub async fn watch_majority_space(context: Arc<Context>, disk_budget: Arc<DiskBudget>) {
    loop {
        context.tick(CHECK_INTERVAL).await;
        let may_lack = context.is_leader() && disk_budget.usage().is_some();
        let answers = if may_lack { ask_voters(&context).await } else { Vec::new() };
        let answers: Vec<_> = answers.into_iter().map(|(id, ability)| (id, ability.has_space)).collect();
        let membership = context.membership();
        let full =
            full_voter(membership.voter_ids().count(), &answers).and_then(|id| membership.get_node(&id));
        disk_budget.set_full_voter(full.map(|node| node.name.clone()));
    }
}

/// A voter without space, if the leader and those that have space are no majority. `answers` tell which others have space.
fn full_voter(voters: usize, answers: &[(NodeId, bool)]) -> Option<NodeId> {
    let with_space = 1 + answers.iter().filter(|(_, has_space)| *has_space).count();
    if with_space > voters / 2 {
        return None;
    }
    answers.iter().find(|(_, has_space)| !has_space).map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_voter_counts_only_if_the_majority_needs_it() {
        assert_eq!(full_voter(3, &[(1, false), (2, true)]), None);
        assert_eq!(full_voter(3, &[(1, false), (2, false)]), Some(1));
        assert_eq!(full_voter(3, &[(2, false)]), Some(2), "the other one is down");
        assert_eq!(full_voter(3, &[]), None, "space is not what is missing");
        assert_eq!(full_voter(4, &[(1, true), (2, false), (3, false)]), Some(2));
    }
}
