//! The callers of a node, and what each has asked of it recently.
//!
//! Invariant: the table has at most [`CALLERS_KEPT`] entries, or twice as many as there are callers with a connection or a request.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

pub const REPORT_PERIOD: Duration = Duration::from_secs(5);
/// With more callers than this, those that have left are forgotten before the period ends.
pub(super) const CALLERS_KEPT: usize = 1_024;
/// A report has this many of the busiest callers, and as many of the others that were refused or delayed.
pub(super) const REPORTED_MAX: usize = 10;

/// A caller or one of its connections.
#[derive(Debug)]
pub(super) struct Holder {
    /// It is unique in the process, and never 0.
    pub id: u64,
    /// What it has of each [`Resource`](super::Resource).
    pub held: [AtomicUsize; 2],
}

impl Default for Holder {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        Self { id: NEXT_ID.fetch_add(1, Relaxed), held: Default::default() }
    }
}

/// One caller. The counters are those of the current period.
#[derive(Debug, Default)]
pub(super) struct Account {
    pub name: String,
    pub holder: Holder,
    pub requests: AtomicU64,
    pub cost: AtomicU64,
    pub delayed: AtomicU64,
    pub refused: AtomicU64,
}

/// What a caller did in the last complete period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerReport {
    pub name: String,
    pub connections: usize,
    pub requests: u64,
    pub cost: u64,
    pub delayed: u64,
    pub refused: u64,
}

#[derive(Debug, Default)]
pub struct Callers(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    accounts: HashMap<String, Arc<Account>>,
    kept_at_last_sweep: usize,
    report: Vec<CallerReport>,
}

impl Table {
    fn sweep(&mut self) {
        self.accounts.retain(|_, account| Arc::strong_count(account) > 1);
        self.kept_at_last_sweep = self.accounts.len();
    }
}

impl Callers {
    pub(super) fn account(&self, name: String) -> Arc<Account> {
        let mut table = self.0.lock();
        if table.accounts.len() >= CALLERS_KEPT.max(2 * table.kept_at_last_sweep) {
            table.sweep();
        }
        table
            .accounts
            .entry(name)
            .or_insert_with_key(|name| Account { name: name.clone(), ..Account::default() }.into())
            .clone()
    }

    /// Call it once in each [`REPORT_PERIOD`].
    pub fn end_period(&self) {
        let mut table = self.0.lock();
        let all = table.accounts.iter().map(|(name, account)| CallerReport {
            name: name.clone(),
            connections: Arc::strong_count(account) - 1,
            requests: account.requests.swap(0, Relaxed),
            cost: account.cost.swap(0, Relaxed),
            delayed: account.delayed.swap(0, Relaxed),
            refused: account.refused.swap(0, Relaxed),
        });
        let mut report: Vec<_> = all.filter(|caller| caller.requests + caller.cost > 0).collect();
        report.sort_by_key(|caller| Reverse((caller.cost, caller.requests)));
        let mut others = report.split_off(REPORTED_MAX.min(report.len()));
        others.retain(|caller| caller.refused + caller.delayed > 0);
        others.sort_by_key(|caller| Reverse((caller.refused, caller.delayed)));
        report.extend(others.into_iter().take(REPORTED_MAX));
        table.report = report;
        table.sweep();
    }

    /// The busiest caller comes first.
    pub fn report(&self) -> Vec<CallerReport> {
        self.0.lock().report.clone()
    }
}
