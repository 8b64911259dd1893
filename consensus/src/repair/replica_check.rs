//! Regularly compares this node's state with that of the other voters, and stops this node if it is the one that is wrong.
//!
//! Only hashes are exchanged; the data are not read. Invariant: before a node decides by the answers of others, it has sent
//! them its own hashes. So when it stops, a majority can tell which node differed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vaultdb_kv::NodeId;
use vaultdb_storage::DamageKind;

use super::agreement::{self, ConsistencyCheck, Findings};
use super::history_check::HistoryCheck;
use crate::context::Context;
use crate::leadership::transfer::leave;
use crate::raft::type_config::StoredMembership;
use crate::transport::message::{Request, Response};

/// How long a peer may take to send its checkpoints, which it has in memory.
const ANSWER_MS_MAX: u64 = 1_000;
/// How long a wrong leader waits for its successor, in election timeouts.
const HAND_OVER_TIMEOUTS_MAX: u32 = 2;

/// Runs for as long as this node takes part in the cluster; not at all with an interval of 0.
pub async fn compare_replicas(
    context: Arc<Context>,
    agreement: Arc<ConsistencyCheck>,
    history: Arc<HistoryCheck>,
    interval_ms: u64,
) {
    if interval_ms == 0 {
        return;
    }
    while context.is_running() {
        let membership = context.membership();
        let findings = compare(&context, &agreement, &membership).await;
        report(&agreement, &membership, &findings);
        // Until the entries are known to be the same, the majority may be the side that has lost writes.
        if let Some(index) =
            findings.minority.filter(|index| context.is_leader() || history.is_shared(*index))
        {
            return stop(&context, index).await;
        }
        tokio::time::sleep(Duration::from_millis(interval_ms)).await;
    }
}

async fn compare(context: &Context, agreement: &ConsistencyCheck, membership: &StoredMembership) -> Findings {
    let me = context.me.id;
    let voters = membership.membership().get_joint_config().clone();
    let peers: BTreeSet<NodeId> = voters.iter().flatten().copied().filter(|id| *id != me).collect();
    // Taken before the others are asked: each answer is newer, and what arrives meanwhile counts the next time.
    let mut received = agreement.take_received();
    received.retain(|id, _| membership.get_node(id).is_some());
    let own = &context.store.share_checkpoints();
    let asked = peers.into_iter().map(|id| async move {
        match context.call_peer(id, Request::ExchangeCheckpoints(own.clone()), ANSWER_MS_MAX).await {
            Some(Response::Checkpoints(checkpoints)) => Some((id, checkpoints)),
            _ => None,
        }
    });
    let answers: Vec<_> = futures::future::join_all(asked).await.into_iter().flatten().collect();
    let answered = answers.iter().map(|(id, _)| *id).collect();
    received.extend(answers);
    let findings = agreement::compare(me, own, &received, &answered, &voters);
    agreement.put_back(received);
    findings
}

fn report(agreement: &ConsistencyCheck, membership: &StoredMembership, findings: &Findings) {
    let new = agreement.add(findings, |id| membership.get_node(&id).is_some());
    for (id, index, is_minority) in new {
        let name = membership.get_node(&id).map_or("", |node| node.name.as_str());
        match is_minority {
            true => log::error!("the state of {name} (id {id}) differs from the majority's at log index {index}"),
            false => log::error!(
                "the state of {name} (id {id}) differs from this node's at log index {index}, and no majority \
                 agrees on either"
            ),
        }
    }
}

/// Marks the state as corrupt, which ends the process. A leader first tries to hand over.
async fn stop(context: &Context, index: u64) {
    let reason = format!(
        "the state of this node differs from the majority's at log index {index}: it must not be used"
    );
    log::error!("{reason}");
    let limit = context.timing.election_timeout_max() * HAND_OVER_TIMEOUTS_MAX;
    leave(context, Instant::now() + limit).await;
    context.store.report_damage(DamageKind::Diverged, reason);
}
