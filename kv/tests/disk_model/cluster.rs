//! Three nodes, and the steps from one state of them to the next.
//!
//! Raft is reduced to what matters for space. An entry is committed and applied when a second node has it, and an election removes
//! the entries that its winner lacks.

use vaultdb_kv::disk::{delete_cost, write_cost, DiskState, SnapshotRoom, Volume};

use crate::leader::{Account, Decisions};
use crate::log::{Entry, Log, Store, BEHIND, ORIGIN};
use crate::node::Node;
use crate::properties::Fault;
use crate::scenario::{Rules, Scenario, DELETED_RECORDS_MIB, MIB};

pub const NODES: usize = 3;

/// The number in a step is that of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Put,
    Delete,
    Compact,
    GatherReports,
    ReportsTimeOut,
    MinutePasses,
    TermEnds,
    Replicate(usize),
    Purge(usize),
    OfferSnapshot(usize),
    Crash(usize),
    Start(usize),
    Elect(usize),
    ProgramTakes(usize),
    ProgramReturns(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cluster {
    pub nodes: [Node; NODES],
    pub log: Log,
    pub committed: u8,
    pub leader: Option<usize>,
    /// This leader has admitted a delete while it refused values.
    pub has_deleted_while_full: bool,
    /// The step to this state has broken a rule.
    pub fault: Option<Fault>,
}

pub type Key = (u64, u64, u64, u64);

impl Cluster {
    pub fn new(scenario: &Scenario) -> Self {
        let mut cluster = Self {
            nodes: [Node::new(scenario.extra_mib > 0), Node::new(false), Node::new(false)],
            log: Log::default(),
            committed: ORIGIN,
            leader: None,
            has_deleted_while_full: false,
            fault: None,
        };
        cluster.measure(scenario);
        cluster
    }

    /// States that differ only in the numbers of their nodes have the same key.
    pub fn key(&self) -> Key {
        let mut keys = [self.nodes[0].key(), self.nodes[1].key(), self.nodes[2].key()];
        if let Some(leader) = self.leader {
            keys[leader] |= 1 << 63;
        }
        let [a, b, c] = keys;
        let (a, b) = if a < b { (a, b) } else { (b, a) };
        let (b, c) = if b < c { (b, c) } else { (c, b) };
        let (a, b) = if a < b { (a, b) } else { (b, a) };
        let flags = self.has_deleted_while_full as u64 | (self.fault.is_some() as u64) << 1;
        (a, b, c, (self.log.0 as u64) << 8 | (self.committed as u64) << 2 | flags)
    }

    pub fn count(&self, test: impl Fn(&Node) -> bool) -> usize {
        test(&self.nodes[0]) as usize + test(&self.nodes[1]) as usize + test(&self.nodes[2]) as usize
    }

    /// Returns the next state, unless the step is impossible. `decisions` are those of this state.
    pub fn after(&self, scenario: &Scenario, decisions: &Decisions, step: Step) -> Option<Self> {
        let mut next = *self;
        let has_happened = match step {
            Step::Put => decisions.admits_put && next.put(scenario),
            Step::Delete => decisions.admits_delete && next.delete(scenario, decisions),
            Step::Compact => decisions.compacts && next.compact(),
            Step::GatherReports => {
                next.gather_reports(scenario);
                return Some(next);
            }
            Step::ReportsTimeOut => {
                next.nodes.iter_mut().for_each(|node| node.account.forget_report());
                return Some(next);
            }
            Step::MinutePasses => return next.pass_minute(scenario).then_some(next),
            Step::TermEnds => {
                next.begin_term(None);
                return Some(next);
            }
            Step::Replicate(id) => next.replicate(scenario, id),
            Step::Purge(id) => next.purge(scenario, id),
            Step::OfferSnapshot(id) => next.offer_snapshot(scenario, id),
            Step::Crash(id) => next.crash(id),
            Step::Start(id) => next.start(scenario, id),
            Step::Elect(id) => next.elect(id),
            Step::ProgramTakes(id) => {
                next.nodes[id].has_program = true;
                !self.nodes[id].has_program && self.count(|node| node.has_program) < scenario.programs_max
            }
            Step::ProgramReturns(id) => std::mem::take(&mut next.nodes[id].has_program),
        };
        if !has_happened {
            return None;
        }
        next.renumber();
        next.measure(scenario);
        if !scenario.has_stale_reports {
            next.gather_reports(scenario);
        }
        Some(next)
    }

    fn measure(&mut self, scenario: &Scenario) {
        let [a, b, c] = &mut self.nodes;
        a.measure(scenario, self.log);
        b.measure(scenario, self.log);
        c.measure(scenario, self.log);
    }

    /// Returns the store as it will be after the leader's log, if the bounds let a client write.
    fn store_for_client(&self, scenario: &Scenario) -> Option<Store> {
        let leader = &self.nodes[self.leader?];
        let mut store = leader.store;
        for index in self.committed + 1..leader.last + 1 {
            store.apply(self.log.get(index));
        }
        (leader.last - ORIGIN < scenario.entries_max).then_some(store)
    }

    fn put(&mut self, scenario: &Scenario) -> bool {
        let Some(mut store) = self.store_for_client(scenario) else { return false };
        if store.values() == scenario.values_max {
            return false;
        }
        // Every majority includes a smaller disk, which must take a delete after this value.
        store.apply(Entry::Put);
        let filled = Node { store, ..Node::new(false) };
        if filled.plan(scenario, Log::default()).delete_bytes < delete_cost(DELETED_RECORDS_MIB * MIB) {
            self.fault = Some(Fault::ValueBlocksDeletes);
        }
        let leader = self.propose(Entry::Put);
        self.note_logged_value(scenario, leader);
        self.nodes.iter_mut().for_each(|node| node.account.note_value(scenario));
        self.has_deleted_while_full = false;
        true
    }

    fn delete(&mut self, scenario: &Scenario, decisions: &Decisions) -> bool {
        if self.store_for_client(scenario).is_none_or(|store| store.live == 0) {
            return false;
        }
        self.propose(Entry::Delete);
        self.has_deleted_while_full = decisions.refuses_all_values;
        true
    }

    fn compact(&mut self) -> bool {
        let is_pending = self.log.after(self.committed).has_compaction();
        if !is_pending {
            self.propose(Entry::Compact);
        }
        !is_pending
    }

    /// Returns the leader.
    fn propose(&mut self, entry: Entry) -> usize {
        let leader = self.leader.expect("only a leader decides");
        self.nodes[leader].last += 1;
        self.log.append(self.nodes[leader].last, entry);
        leader
    }

    fn note_logged_value(&mut self, scenario: &Scenario, id: usize) {
        let recent = &mut self.nodes[id].recent_room_mib;
        *recent = recent.saturating_sub(write_cost(scenario.value_mib) as u16);
    }

    fn pass_minute(&mut self, scenario: &Scenario) -> bool {
        if !scenario.has_long_shortages && self.count(|node| node.has_program) > NODES / 2 {
            return false;
        }
        for node in &mut self.nodes {
            node.recent_room_mib = 0;
            node.lacks_snapshot = false;
        }
        self.measure(scenario);
        self.gather_reports(scenario);
        true
    }

    fn replicate(&mut self, scenario: &Scenario, id: usize) -> bool {
        let Some(leader) = self.leader else { return false };
        let node = &self.nodes[id];
        let has_next = self.nodes[leader].purged <= node.last && node.last < self.nodes[leader].last;
        if !node.is_running || !has_next || node.plan(scenario, self.log).entry_bytes == 0 {
            return false;
        }
        let index = node.last + 1;
        let entry = self.log.get(index);
        if entry == Entry::Put {
            if scenario.rules == Rules::TightFollowerRefusesValues && node.state == DiskState::Tight {
                return false;
            }
            self.note_logged_value(scenario, id);
        }
        self.nodes[id].last = index;
        self.nodes[id].store.apply(entry);
        if index > self.committed {
            self.committed = index;
            self.nodes[leader].store.apply(entry);
        }
        true
    }

    /// Follows `log_compaction.rs`. A purge frees a value, or follows the number of entries once that is at its bound.
    fn purge(&mut self, scenario: &Scenario, id: usize) -> bool {
        let node = &self.nodes[id];
        let mut upto = node.last.min(self.committed);
        if !node.is_running || upto == node.purged {
            return false;
        }
        if self.leader == Some(id) {
            let plan = node.plan(scenario, self.log);
            let kept_values = (plan.catch_up_bytes + plan.log_bytes) / (scenario.value_mib * MIB);
            for member in self.nodes.iter().filter(|member| member.is_running && member.last >= node.purged) {
                let is_kept = |after: &u8| self.log.range(*after, node.last).puts() as u64 <= kept_values;
                upto = (member.last..upto).find(is_kept).unwrap_or(upto);
            }
        }
        let frees_value = self.log.range(node.purged, upto).puts() > 0;
        let is_long = upto >= ORIGIN + scenario.entries_max;
        if upto == node.purged || !(frees_value || is_long) {
            return false;
        }
        self.nodes[id].purged = upto;
        true
    }

    /// Follows `snapshot/room.rs`. The transfer is one step.
    fn offer_snapshot(&mut self, scenario: &Scenario, id: usize) -> bool {
        let Some(leader) = self.leader else { return false };
        let sender = &self.nodes[leader];
        let node = &self.nodes[id];
        if !node.is_running || node.last >= self.committed {
            return false;
        }
        let has_log = sender.purged <= node.last;
        let skips_log = sender.skips_log_for_full_followers && node.state != DiskState::Open;
        if has_log && !skips_log {
            return false;
        }

        let volume = node.volume(scenario, self.log);
        let snapshot_bytes = sender.store_bytes(scenario);
        let state_bytes = node.store_bytes(scenario);
        let mut plan = node.plan_for(scenario, volume);
        if scenario.rules == Rules::RemovesStateForAnySnapshot {
            plan.resume_at_bytes = 0;
        }
        let last = self.committed;
        let installed = Node { store: sender.store, purged: last, last, lacks_snapshot: false, ..*node };
        let may_remove = node.lacks_snapshot && scenario.rules != Rules::FollowerAlwaysKeepsState;
        self.nodes[id] = match plan.room_for_snapshot(snapshot_bytes, volume.free_bytes, state_bytes) {
            SnapshotRoom::BesideState => installed,
            SnapshotRoom::InPlaceOfState if may_remove => {
                // The node cannot know what the other program will take later.
                let free_bytes = (volume.free_bytes + state_bytes).saturating_sub(snapshot_bytes);
                if has_log {
                    self.fault = Some(Fault::StateRemovedDespiteLog);
                } else if installed.plan_for(scenario, Volume { free_bytes, ..volume }).entry_bytes == 0 {
                    self.fault = Some(Fault::StateRemovedInVain);
                }
                installed
            }
            _ => Node { lacks_snapshot: true, ..*node },
        };
        true
    }

    fn crash(&mut self, id: usize) -> bool {
        if self.count(|node| node.is_running) < NODES {
            return false;
        }
        self.nodes[id].crash();
        if self.leader == Some(id) {
            self.begin_term(None);
        }
        true
    }

    fn start(&mut self, scenario: &Scenario, id: usize) -> bool {
        let node = &mut self.nodes[id];
        if node.is_running {
            return false;
        }
        match node.started(scenario, self.log) {
            Some(started) => *node = started,
            None if node.has_started_full => return false,
            None => self.fault = Some(Fault::StartFindsNoSpace),
        }
        true
    }

    /// Any node with all committed entries may win an election. A leader hands over only to a node in a better state.
    fn elect(&mut self, id: usize) -> bool {
        let node = &self.nodes[id];
        if !node.is_running || node.last < self.committed {
            return false;
        }
        if let Some(leader) = self.leader
            && node.state as u8 >= self.nodes[leader].state as u8
        {
            return false;
        }
        let end = node.last;
        self.log = self.log.range(ORIGIN, end);
        for node in &mut self.nodes {
            node.last = node.last.min(end);
        }
        self.begin_term(Some(id));
        true
    }

    fn begin_term(&mut self, leader: Option<usize>) {
        self.leader = leader;
        self.has_deleted_while_full = false;
        for node in &mut self.nodes {
            node.account = Account::default();
        }
    }

    /// Forgets the entries that can no longer matter. A node that no log can help purges its own at once.
    fn renumber(&mut self) {
        let [a, b, c] = &mut self.nodes;
        let mut purged = u8::MAX;
        let mut shared = u8::MAX;
        let mut visit = |node: &mut Node, others: [&Node; 2]| {
            if node.last < others[0].purged && node.last < others[1].purged {
                node.purged = BEHIND;
                node.last = BEHIND;
            } else {
                purged = purged.min(node.purged);
                shared = shared.min(node.last);
            }
        };
        visit(a, [b, c]);
        visit(b, [a, c]);
        visit(c, [a, b]);
        while purged < shared && self.log.get(purged + 1) != Entry::Put {
            purged += 1;
        }
        if purged == ORIGIN {
            return;
        }

        let by = purged - ORIGIN;
        self.log = self.log.shifted(by).after(ORIGIN);
        self.committed -= by;
        for node in self.nodes.iter_mut().filter(|node| node.last != BEHIND) {
            node.purged = node.purged.max(purged) - by;
            node.last -= by;
        }
    }
}
