//! Finds the members that only a snapshot can bring back, because their disks are full (ADR 38).
//!
//! Such a member is *stranded*. It refuses the values in the log, and so never gets to the deletes after them. It may not even be able
//! to tell a new leader where its log ends. openraft sends a snapshot only in place of purged entries, so the leader purges them early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::timeout;
use vaultdb_kv::disk_budget::SHARE_BYTES_MIN;
use vaultdb_kv::NodeId;

use crate::context::Context;
use crate::peer_status::exchange::health_of;
use crate::raft::type_config::index_of;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Within so many checks, a full member has freed what it can free by itself.
const STALLED_CHECKS_MIN: u32 = 10;
/// A store has shrunk once it is below its peak by this part of the peak.
const SHRINKAGE_DIVISOR: u64 = 16;

/// A member that lacks committed entries, and how far the leader of `term` knows its log to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lag {
    pub term: u64,
    pub member: NodeId,
    pub matched: u64,
}

/// How far the log must be purged for a stranded member.
#[derive(Debug, Clone, Copy)]
enum Purge {
    /// This purge ends the stream of entries to the member.
    ToEndOfLog(u64),
    /// This one includes an entry that the member has never been sent. Only for such a snapshot may it remove its state.
    ToUnsentEntry(u64),
}

/// The members that are stranded now.
#[derive(Default)]
pub struct Stranded(Mutex<BTreeMap<Lag, Purge>>);

impl Stranded {
    pub fn contains(&self, lag: Lag) -> bool {
        self.0.lock().contains_key(&lag)
    }

    /// Returns the last entry that a snapshot should replace, or 0.
    pub fn purge_upto(&self) -> u64 {
        let index = |(Purge::ToEndOfLog(index) | Purge::ToUnsentEntry(index)): &Purge| *index;
        self.0.lock().values().map(index).max().unwrap_or(0)
    }
}

/// Runs for as long as consensus does. Followers watch their stores as well, since they may lead later.
/// `last_index` is the end of the log at the start.
pub async fn find_stranded(context: Arc<Context>, stranded: Arc<Stranded>, last_index: u64) {
    let mut size = StoreSize::new(last_index);
    let mut stalled_checks = BTreeMap::new();
    loop {
        context.tick(CHECK_INTERVAL).await;
        size.note(context.disk_budget.store().bytes, *context.applied.borrow());
        // Progress or a new term makes another `Lag`, whose count begins anew.
        let count = |lag| (lag, stalled_checks.get(&lag).map_or(0, |checks: &u32| checks.saturating_add(1)));
        stalled_checks = lags(&context).into_iter().map(count).collect();

        stranded.0.lock().retain(|lag, _| stalled_checks.contains_key(lag));
        for (lag, checks) in &stalled_checks {
            if *checks < STALLED_CHECKS_MIN {
                continue;
            }
            let current = stranded.0.lock().get(lag).copied();
            let next = match current {
                None => first_purge(&context, lag.member, size.shrunk_at).await,
                Some(Purge::ToEndOfLog(index)) => second_purge(&context, index).await,
                Some(Purge::ToUnsentEntry(_)) => None,
            };
            if let Some(next) = next {
                stranded.0.lock().insert(*lag, next);
            }
        }
    }
}

/// Returns the reachable members that lag, if this node leads.
fn lags(context: &Context) -> Vec<Lag> {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let mut lags = Vec::new();
    for (member, matched) in metrics.replication.iter().flatten() {
        if *member != context.me.id && *matched < metrics.last_applied && context.peers.is_reachable(*member)
        {
            lags.push(Lag { term: metrics.current_term, member: *member, matched: index_of(matched) });
        }
    }
    lags
}

/// Returns `None` if this stalled member is not stranded.
async fn first_purge(context: &Context, member: NodeId, shrunk_at: u64) -> Option<Purge> {
    let (_, health) = health_of(context, vec![member]).await.pop()?;
    let metrics = context.raft.metrics().borrow_watched().clone();
    let lacks_purged_entries = health.applied < index_of(&metrics.purged);
    // A member that replaced its state by one of the same size would be full again.
    let may_gain_space = health.applied < shrunk_at;
    let is_stranded = health.alarms.is_full && (lacks_purged_entries || may_gain_space);
    if !is_stranded {
        return None;
    }
    log::info!("{} has no space for the log: offering a snapshot", context.peers.name(member));
    metrics.last_log_index.map(Purge::ToEndOfLog)
}

/// Adds one empty entry once the log is purged up to `first`.
async fn second_purge(context: &Context, first: u64) -> Option<Purge> {
    let metrics = context.raft.metrics().borrow_watched().clone();
    if index_of(&metrics.purged) < first {
        return None;
    }
    let next_index = metrics.last_log_index? + 1;
    let index = match timeout(WRITE_TIMEOUT, context.raft.write_blank()).await {
        Ok(Ok(written)) => written.log_id.index(),
        // A refused write has added nothing, so the next check tries again.
        Ok(Err(_)) => return None,
        // The entry waits for a quorum. Another one would only lengthen the log.
        Err(_) => next_index,
    };
    Some(Purge::ToUnsentEntry(index))
}

/// Notices when this node's store shrinks.
struct StoreSize {
    peak_bytes: u64,
    /// The index that was applied when the store last shrank.
    shrunk_at: u64,
}

impl StoreSize {
    /// The store may have shrunk just before this process started.
    fn new(last_index: u64) -> Self {
        Self { peak_bytes: 0, shrunk_at: last_index }
    }

    fn note(&mut self, bytes: u64, applied: u64) {
        self.peak_bytes = self.peak_bytes.max(bytes);
        if self.peak_bytes - bytes >= SHARE_BYTES_MIN.max(self.peak_bytes / SHRINKAGE_DIVISOR) {
            self.peak_bytes = bytes;
            self.shrunk_at = applied;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_losses_count_only_together() {
        let mut size = StoreSize::new(1);
        let note = |(mib, applied): (u64, u64)| {
            size.note(mib << 20, applied);
            size.shrunk_at
        };
        let shrunk_at = [(2, 2), (1, 3), (160, 4), (151, 5), (150, 6), (149, 7), (0, 8)].map(note);
        assert_eq!(shrunk_at, [1, 1, 1, 1, 6, 6, 8]);
    }
}
