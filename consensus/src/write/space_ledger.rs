//! The leader's account of disk space: what each voter has reported, and what was admitted since then.
//!
//! Invariant: an admitted write counts against a voter until that voter has measured its disk after applying the write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vaultdb_kv::disk::majority::{Obstacle, SpaceReport, Voter, Voters};
use vaultdb_kv::{failpoint, majority, DiskPlan, DiskState, NodeId, Revision, Shortage};

use crate::context::Context;

/// A delete counts for this long. Its cleanup and its compactions write only seconds later, so no measurement shows its whole cost.
const DELETES_COUNTED_FOR: Duration = Duration::from_secs(10);

/// The most disk space that one command takes before any is freed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cost {
    pub value_bytes: u64,
    /// The cost of the values that a standby takes from its source. It has no clients who could make room, so only a pause stops them.
    pub followed_bytes: u64,
    /// The cost of deleting keys by name.
    pub key_delete_bytes: u64,
    /// The cost of deleting ranges. It is not measured, and stays 0, while there is space to delete all keys at once.
    pub range_delete_bytes: u64,
}

pub struct SpaceLedger {
    context: Arc<Context>,
    account: Mutex<Account>,
    /// This is notified when a write needs newer reports.
    pub(super) outdated: Notify,
}

/// The costs and the reports. The totals of costs count from the start of the process.
#[derive(Default)]
struct Account {
    admitted_bytes: u64,
    /// The part of `admitted_bytes` whose proposals have ended. Those writes are in the log, or never will be.
    settled_bytes: u64,
    /// The part that each voter's measurement includes. A voter is missing until it has applied the entries of earlier terms.
    measured_bytes: BTreeMap<NodeId, u64>,
    /// The other voters that have responded to the last request for a report.
    reports: BTreeMap<NodeId, SpaceReport>,
    /// The other voters that have failed to respond to it. A voter is in neither list while its first request is pending.
    silent: BTreeSet<NodeId>,
    /// The cost of the recent deletes, and when the first of them was admitted.
    deleting: Option<(u64, Instant)>,
    /// The first revision that may have a delete which was admitted while values are refused.
    deleted_from: Option<Revision>,
}

/// The leader's decision about a batch.
pub enum Admission<'a> {
    Decided(Reservation<'a>),
    /// Newer reports, or a new leader, will soon allow a decision.
    Wait,
    /// Too many voters are silent, so nothing could be committed.
    NoMajority,
}

/// The space of the admitted commands of one batch.
pub struct Reservation<'a> {
    ledger: &'a SpaceLedger,
    bytes: u64,
    /// The refused commands, by their positions in ascending order.
    pub refusals: Vec<(usize, Shortage)>,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.ledger.account.lock().settled_bytes += self.bytes;
    }
}

/// The limits that the voters' space puts on the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistorySpace {
    pub bytes_max: u64,
    /// While values are refused, clients have deleted keys from this revision on.
    pub deleted_from: Option<Revision>,
}

impl SpaceLedger {
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, account: Mutex::default(), outdated: Notify::new() }
    }

    /// Decides on each command of a batch. Nothing is reserved unless all are decided.
    pub fn reserve(&self, costs: &[Cost], now: Instant) -> Admission<'_> {
        let own = self.context.disk_budget.plan();
        let mut account = self.account.lock();
        let reported = self.reported(&account, own);
        let voters = self.voters(&reported);
        let are_values_refused = voters.refuse_all_values();
        let recent = account.deleting.filter(|(_, since)| now < *since + DELETES_COUNTED_FOR);
        let (recent_delete_bytes, deleting_since) = recent.unwrap_or((0, now));

        let mut refusals = Vec::new();
        let mut value_bytes = 0;
        let mut followed_bytes = 0;
        let mut delete_bytes = 0;
        let mut total_bytes = 0;
        for (position, cost) in costs.iter().enumerate() {
            // While values are admitted, the reserve covers the deletes of single keys.
            let deleted =
                cost.range_delete_bytes + if are_values_refused { cost.key_delete_bytes } else { 0 };
            let mut obstacle = None;
            if cost.value_bytes > 0 {
                obstacle = voters.refuse_values(value_bytes + cost.value_bytes);
            }
            if cost.followed_bytes > 0 {
                obstacle = voters.refuse_deletes(followed_bytes + cost.followed_bytes);
            }
            if deleted > 0 && obstacle.is_none() {
                obstacle = voters.refuse_deletes(recent_delete_bytes + delete_bytes + deleted);
            }
            if let Some(obstacle) = obstacle {
                refusals.push((position, self.shortage(&account, &reported, obstacle)));
                continue;
            }
            value_bytes += cost.value_bytes;
            followed_bytes += cost.followed_bytes;
            delete_bytes += deleted;
            total_bytes +=
                cost.value_bytes + cost.followed_bytes + cost.key_delete_bytes + cost.range_delete_bytes;
        }

        // A batch that costs nothing and has no refusal needs no reports, so it never waits.
        if total_bytes > 0 || !refusals.is_empty() {
            if voters.count.saturating_sub(account.silent.len()) < majority(voters.count) {
                self.outdated.notify_one();
                return Admission::NoMajority;
            }
            // A voter that has yet to respond may have the space that the others lack.
            let has_asked_all = reported.len() + account.silent.len() >= voters.count;
            let is_informed = voters.have_majority() && (refusals.is_empty() || has_asked_all);
            let fits = (value_bytes == 0 || voters.fit_beside_those_in_flight(value_bytes))
                && (followed_bytes == 0 || voters.store_beside_those_in_flight(followed_bytes));
            // Equal disks fill together, so the others may have become tight since they reported.
            if !is_informed || !fits || (value_bytes > 0 && !own.is_open()) {
                self.outdated.notify_one();
            }
            let own_in_flight_bytes = account.in_flight_bytes(self.context.me.id);
            if !is_informed || !fits || !fits_on_leader(&own, own_in_flight_bytes, value_bytes, total_bytes) {
                return Admission::Wait;
            }
        }

        account.admitted_bytes += total_bytes;
        self.context.disk_budget.note_admitted(value_bytes + followed_bytes);
        if delete_bytes > 0 {
            account.deleting = Some((recent_delete_bytes + delete_bytes, deleting_since));
        }
        if !are_values_refused {
            account.deleted_from = None;
        } else if delete_bytes > 0 {
            account.deleted_from.get_or_insert_with(|| self.context.store.revision() + 1);
        }
        Admission::Decided(Reservation { ledger: self, bytes: total_bytes, refusals })
    }

    /// Returns whether deletes of this cost would be admitted if there were no others.
    pub fn fit_deletes(&self, cost_bytes: u64) -> bool {
        let reported = self.reported(&self.account.lock(), self.context.disk_budget.plan());
        self.voters(&reported).refuse_deletes(cost_bytes).is_none()
    }

    pub fn history_space(&self) -> HistorySpace {
        let account = self.account.lock();
        let reported = self.reported(&account, self.context.disk_budget.plan());
        let voters = self.voters(&reported);
        let are_values_refused = voters.refuse_all_values();
        let follows_leader =
            failpoint::is_on("history-follows-leader") && !self.context.disk_budget.plan().is_open();
        HistorySpace {
            bytes_max: if follows_leader { 0 } else { voters.history_bytes() },
            deleted_from: account.deleted_from.filter(|_| are_values_refused),
        }
    }

    /// Forgets what an earlier term has learned.
    pub(super) fn reset(&self) {
        let mut account = self.account.lock();
        let Account { admitted_bytes, settled_bytes, .. } = *account;
        *account = Account { admitted_bytes, settled_bytes, ..Account::default() };
    }

    /// Returns the total cost of the writes that are in the log by now, unless this voter's measurement already includes all of them.
    pub(super) fn unmeasured_total(&self, voter: NodeId) -> Option<u64> {
        let account = self.account.lock();
        (account.measured_bytes.get(&voter) != Some(&account.settled_bytes)).then_some(account.settled_bytes)
    }

    /// Notes that a voter has measured its disk after it had applied the writes of this total cost.
    pub(super) fn note_measured(&self, voter: NodeId, total_bytes: u64) {
        self.account.lock().measured_bytes.insert(voter, total_bytes);
    }

    pub(super) fn note_report(&self, voter: NodeId, report: SpaceReport) {
        let report = match failpoint::is_on("space-reports-ignored") {
            true => self.context.disk_budget.plan().into(),
            false => report,
        };
        let mut account = self.account.lock();
        account.silent.remove(&voter);
        account.reports.insert(voter, report);
    }

    pub(super) fn note_silent(&self, voter: NodeId) {
        let mut account = self.account.lock();
        account.reports.remove(&voter);
        account.silent.insert(voter);
    }

    /// Forgets the nodes that no longer vote.
    pub(super) fn retain_voters(&self, voters: &[NodeId]) {
        let mut account = self.account.lock();
        account.reports.retain(|id, _| voters.contains(id));
        account.silent.retain(|id| voters.contains(id));
    }

    /// Returns the voters that have reported. The leader comes first, and the others follow in the order of [`Account::reports`].
    fn reported(&self, account: &Account, own: DiskPlan) -> Vec<Voter> {
        let others = account.reports.iter().map(|(id, report)| (*id, *report));
        let voter = |(id, report)| Voter { report, in_flight_bytes: account.in_flight_bytes(id) };
        std::iter::once((self.context.me.id, own.into())).chain(others).map(voter).collect()
    }

    fn voters<'a>(&self, reported: &'a [Voter]) -> Voters<'a> {
        Voters { reported, count: self.context.membership().voter_ids().count() }
    }

    fn shortage(&self, account: &Account, reported: &[Voter], obstacle: Obstacle) -> Shortage {
        let other = obstacle.voter.checked_sub(1).and_then(|position| account.reports.keys().nth(position));
        let name = other.map_or_else(|| self.context.me.name.clone(), |id| self.context.peers.name(*id));
        Shortage::new(name, reported[obstacle.voter].report.free_bytes, obstacle.needed_bytes)
    }
}

/// Returns whether the leader's own disk takes a batch. If not, the leader is about to free space, or another node to take over.
fn fits_on_leader(own: &DiskPlan, in_flight_bytes: u64, value_bytes: u64, total_bytes: u64) -> bool {
    match own.state {
        DiskState::Open => true,
        // Unlike a follower, the leader takes no values into its headroom. They can wait the moment until it has a successor.
        DiskState::Tight => {
            value_bytes == 0 || value_bytes.saturating_add(in_flight_bytes) <= own.entry_bytes_while_freeing
        }
        DiskState::Paused => total_bytes == 0,
    }
}

impl Account {
    fn in_flight_bytes(&self, voter: NodeId) -> u64 {
        self.measured_bytes.get(&voter).map_or(u64::MAX, |measured| self.admitted_bytes - measured)
    }
}
