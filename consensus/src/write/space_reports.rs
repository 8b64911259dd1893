//! The leader asks its voters for their disk space, once a second and whenever a write waits for newer figures.
//!
//! The responses also carry the health of the voters, by which the leader orders its successors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use futures::FutureExt;
use tokio::time::{sleep, timeout};
use vaultdb_kv::NodeId;
use vaultdb_storage::log::LogStore;

use super::space_ledger::SpaceLedger;
use crate::context::Context;
use crate::log_entry::LogPayload;
use crate::transport::message::{Request, Response, SpaceStatus};

const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// A node measures its disk no more often than this.
const MEASUREMENT_POLL: Duration = Duration::from_millis(5);
/// A voter that has not applied the entries and measured its disk by then responds with the plan that it has.
const MEASURE_MAX: Duration = Duration::from_millis(300);
/// A voter gets this many election timeouts for its response, besides [`MEASURE_MAX`]. A slower one is of no use to a majority.
const RESPONSE_TIMEOUTS_MAX: u32 = 2;

/// Gathers reports whenever this node leads. It runs for as long as consensus does.
pub async fn gather_reports(
    context: Arc<Context>,
    log: Arc<dyn LogStore<LogPayload>>,
    ledger: Arc<SpaceLedger>,
) {
    let mut leadership = context.leadership.subscribe();
    loop {
        let is_leader = leadership.borrow_and_update().is_local;
        ledger.reset();
        tokio::select! {
            biased;
            _ = leadership.changed() => {}
            () = ask_regularly(&context, &*log, &ledger), if is_leader => {}
        }
    }
}

/// Asks all voters again and again. Each has one request pending at a time, so a silent voter delays no other.
async fn ask_regularly(context: &Context, log: &dyn LogStore<LogPayload>, ledger: &SpaceLedger) {
    let mut asked = BTreeSet::new();
    let mut requests = FuturesUnordered::new();
    loop {
        let voters = context.other_voters();
        ledger.retain_voters(&voters);
        for id in voters.into_iter().chain([context.me.id]) {
            if id != context.me.id && !context.peers.is_reachable(id) {
                ledger.note_silent(id);
            } else if asked.insert(id) {
                requests.push(ask(context, log, ledger, id).map(move |()| id));
            }
        }

        let mut tick = std::pin::pin!(context.tick(ASK_INTERVAL));
        let mut outdated = std::pin::pin!(ledger.outdated.notified().then(|()| sleep(MEASUREMENT_POLL)));
        loop {
            let responded = tokio::select! {
                biased;
                Some(id) = requests.next() => id,
                () = &mut tick => break,
                () = &mut outdated => break,
            };
            asked.remove(&responded);
        }
    }
}

async fn ask(context: &Context, log: &dyn LogStore<LogPayload>, ledger: &SpaceLedger, voter: NodeId) {
    // The total is read first, so that the log has all of its writes.
    let total_bytes = ledger.unmeasured_total(voter);
    let measure_after = total_bytes.map(|_| log.bounds().last.map_or(0, |last| last.index));

    let status = if voter == context.me.id {
        Some(own_status(context, measure_after).await)
    } else {
        ask_peer(context, voter, measure_after).await
    };
    let Some(status) = status else { return ledger.note_silent(voter) };
    if voter != context.me.id {
        context.peers.record_health(voter, status.health);
        ledger.note_report(voter, status.report);
    }
    if let Some(total_bytes) = total_bytes.filter(|_| status.has_measured) {
        ledger.note_measured(voter, total_bytes);
    }
}

async fn ask_peer(context: &Context, voter: NodeId, measure_after: Option<u64>) -> Option<SpaceStatus> {
    let limit = MEASURE_MAX + context.timing.election_timeout_max() * RESPONSE_TIMEOUTS_MAX;
    let limit_ms = limit.as_millis() as u64;
    match context.call_peer(voter, Request::GetSpace { measure_after }, limit_ms).await? {
        Response::Space(status) => Some(*status),
        _ => None,
    }
}

/// Responds to [`Request::GetSpace`].
pub async fn own_status(context: &Context, measure_after: Option<u64>) -> SpaceStatus {
    let has_measured = match measure_after {
        Some(index) => timeout(MEASURE_MAX, measure_after_applying(context, index)).await.is_ok(),
        None => false,
    };
    SpaceStatus { health: context.health(), report: context.disk_budget.plan().into(), has_measured }
}

async fn measure_after_applying(context: &Context, index: u64) {
    // An error means that consensus has stopped, so there is nothing left to wait for.
    let _ = context.applied.clone().wait_for(|applied| *applied >= index).await;
    let disk = &context.disk_budget;
    let generation = disk.generation();
    while disk.generation() == generation && disk.wake_watcher() {
        sleep(MEASUREMENT_POLL).await;
    }
}
