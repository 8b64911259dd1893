//! A limit that refuses those who have the most.
//!
//! What a request holds cannot be taken back, and a client that is alone may have all of the limit. So there is a small reserve
//! above it, for those who hold at most half of the average.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::flow::Flow;

/// The reserve as a part of the limit, for a modest caller and for a modest connection. The second is smaller, so that no caller can
/// use up the first by opening connections.
const RESERVE_DIVISORS: [usize; 2] = [16, 32];

/// A node has one limit for each.
#[derive(Debug, Clone, Copy)]
pub enum Resource {
    Requests,
    BodyBytes,
}

/// The counters guard no other memory, so their order is relaxed.
#[derive(Debug)]
pub struct FairLimit {
    resource: Resource,
    pub max: usize,
    used: AtomicUsize,
    /// The numbers of the callers and of the connections that hold anything.
    holders: [AtomicUsize; 2],
}

impl FairLimit {
    pub fn new(resource: Resource, max: usize) -> Self {
        Self { resource, max, used: 0.into(), holders: Default::default() }
    }

    #[must_use]
    pub fn try_acquire(&self, flow: &Flow, amount: usize) -> bool {
        if amount == 0 {
            return true;
        }
        let used = self.used.fetch_add(amount, Relaxed) + amount;
        let mut is_granted = used <= self.max;
        for (level, holder) in flow.holders().into_iter().flatten().enumerate() {
            let held = holder.held[self.resource as usize].fetch_add(amount, Relaxed) + amount;
            if held == amount {
                self.holders[level].fetch_add(1, Relaxed);
            }
            let is_modest = || held.saturating_mul(self.holders[level].load(Relaxed)) <= used / 2;
            is_granted = is_granted || (used - self.max <= self.max / RESERVE_DIVISORS[level] && is_modest());
        }
        if !is_granted {
            self.release(flow, amount);
        }
        is_granted
    }

    pub fn release(&self, flow: &Flow, amount: usize) {
        if amount == 0 {
            return;
        }
        self.used.fetch_sub(amount, Relaxed);
        for (holder, holders) in flow.holders().into_iter().flatten().zip(&self.holders) {
            if holder.held[self.resource as usize].fetch_sub(amount, Relaxed) == amount {
                holders.fetch_sub(1, Relaxed);
            }
        }
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }
}
