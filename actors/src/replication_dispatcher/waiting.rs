//! The order in which waiting writes are sent. Those of one connection keep the order of their arrival.

use std::collections::VecDeque;

use super::write::{PendingWrite, QueuedWrite};
use crate::fairness::FairQueue;

#[derive(Default)]
pub(super) struct Waiting {
    /// These have had their turn, and a leader has refused them. They go first.
    refused: VecDeque<QueuedWrite>,
    unsent: FairQueue<QueuedWrite>,
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.refused.len() + self.unsent.len()
    }

    pub fn push(&mut self, queued: QueuedWrite) {
        self.unsent.push(&queued.write.flow.clone(), queued.write.cost, queued);
    }

    /// Those of a later or an earlier batch may be back already.
    pub fn put_back(&mut self, refused: Vec<QueuedWrite>) {
        refused.into_iter().rev().for_each(|queued| self.refused.push_front(queued));
        self.refused.make_contiguous().sort_by_key(|queued| queued.write.arrived);
    }

    pub fn pop_if(&mut self, is_wanted: impl FnOnce(&QueuedWrite) -> bool) -> Option<QueuedWrite> {
        match self.refused.front() {
            Some(first) => is_wanted(first).then(|| self.refused.pop_front())?,
            None => self.unsent.pop_if(is_wanted),
        }
    }

    /// See [`FairQueue::displace`].
    pub fn displace(&mut self, newcomer: &PendingWrite) -> Option<QueuedWrite> {
        self.unsent.displace(&newcomer.flow, newcomer.cost)
    }

    pub fn remove_all(&mut self, is_unwanted: impl Fn(&QueuedWrite) -> bool) -> Vec<QueuedWrite> {
        let (mut removed, kept): (Vec<_>, Vec<_>) = self.refused.drain(..).partition(&is_unwanted);
        self.refused = kept.into();
        removed.extend(self.unsent.remove_all(is_unwanted));
        removed
    }
}
