//! A queue that serves callers in turn, and each caller's connections in turn, by cost.
//!
//! This is self-clocked fair queueing. An item's place is the virtual time at which it would be finished if all flows were served at
//! once. The connections of a caller share its rate, so their costs are multiplied by their number.
//!
//! Invariants: the items of a flow keep their order, and a flow with nothing in the queue has neither credit nor debt.

use std::collections::{BTreeMap, HashMap};

use super::flow::Flow;

/// It is wide enough never to overflow.
type VirtualTime = u128;

pub(crate) struct FairQueue<T> {
    /// The keys are the finish and the number of arrival.
    items: BTreeMap<(VirtualTime, u64), Queued<T>>,
    /// The finish of the item that was taken last.
    now: VirtualTime,
    arrivals: u64,
    backlogs: Backlogs,
}

struct Queued<T> {
    item: T,
    /// Those of the caller and the connection.
    ids: [u64; 2],
    start: VirtualTime,
}

/// Has only those whose items are in the queue.
#[derive(Default)]
struct Backlogs {
    of_connections: HashMap<u64, Backlog>,
    connections_of_callers: HashMap<u64, usize>,
}

#[derive(Default)]
struct Backlog {
    items: usize,
    finish: VirtualTime,
}

impl Backlogs {
    fn add(&mut self, [caller, connection]: [u64; 2], finish: VirtualTime) {
        let backlog = self.of_connections.entry(connection).or_default();
        if backlog.items == 0 {
            *self.connections_of_callers.entry(caller).or_default() += 1;
        }
        *backlog = Backlog { items: backlog.items + 1, finish };
    }

    fn remove<T>(
        &mut self,
        finish: VirtualTime,
        Queued { item, ids: [caller, connection], start }: Queued<T>,
    ) -> T {
        let backlog = self.of_connections.get_mut(&connection).expect("it has an item");
        backlog.items -= 1;
        if backlog.finish == finish {
            backlog.finish = start;
        }
        if backlog.items == 0 {
            self.of_connections.remove(&connection);
            match self.connections_of_callers.get_mut(&caller) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.connections_of_callers.remove(&caller)),
            }
        }
        item
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), now: 0, arrivals: 0, backlogs: Backlogs::default() }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn push(&mut self, flow: &Flow, cost: u64, item: T) {
        let (ids, (start, finish)) = (flow.ids(), self.place(flow, cost));
        self.backlogs.add(ids, finish);
        self.arrivals += 1;
        self.items.insert((finish, self.arrivals), Queued { item, ids, start });
    }

    pub fn pop_if(&mut self, is_wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        let first = self.items.first_entry().filter(|first| is_wanted(&first.get().item))?;
        let ((finish, _), queued) = first.remove_entry();
        self.now = finish;
        Some(self.backlogs.remove(finish, queued))
    }

    /// Takes the newest item of the flow that has the most, if a new item of this flow and cost would be served before it.
    pub fn displace(&mut self, flow: &Flow, cost: u64) -> Option<T> {
        let (_, new_finish) = self.place(flow, cost);
        let ((finish, _), queued) =
            self.items.last_entry().filter(|last| last.key().0 > new_finish)?.remove_entry();
        Some(self.backlogs.remove(finish, queued))
    }

    pub fn remove_all(&mut self, is_unwanted: impl Fn(&T) -> bool) -> Vec<T> {
        let unwanted = self.items.iter().rev().filter(|(_, queued)| is_unwanted(&queued.item));
        let places: Vec<_> = unwanted.map(|(place, _)| *place).collect();
        let removed = places.iter().filter_map(|place| self.items.remove_entry(place));
        removed.map(|((finish, _), queued)| self.backlogs.remove(finish, queued)).collect()
    }

    /// Returns the start and the finish of a new item.
    fn place(&self, flow: &Flow, cost: u64) -> (VirtualTime, VirtualTime) {
        let [caller, connection] = flow.ids();
        let backlog = self.backlogs.of_connections.get(&connection);
        let sharing =
            self.backlogs.connections_of_callers.get(&caller).unwrap_or(&0) + usize::from(backlog.is_none());
        let start = backlog.map_or(self.now, |backlog| backlog.finish);
        (start, start + VirtualTime::from(cost.max(1)) * sharing as VirtualTime)
    }
}
