//! What has really happened: a store of the simulator applies each entry at the moment it is committed.
//!
//! That store has no faults and discards no history. It runs the code of the nodes, so what it does is checked, too: here the
//! versions of keys and the keys of leases, in `transactions` the effects of transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use vaultdb_kv::{Command, HistorySpan, Interest, Key, KeyEvent, KeySet, LeaseId, Revision, Versioned};
use vaultdb_storage::{Op, StateMachine, StoreOptions};

use super::lease_rules::LeaseRules;
use crate::commits::Commit;

/// No client deletes these keys: only the end of their lease does.
pub const LEASED_PREFIX: &str = "l/";

pub type State = BTreeMap<Key, Versioned>;

/// A revision that changed keys.
pub struct Change {
    pub events: Vec<KeyEvent>,
    pub appended_ns: u64,
}

pub struct Ledger {
    store: StateMachine,
    changes: BTreeMap<Revision, Change>,
    /// `None`: deleted.
    versions: BTreeMap<Key, BTreeMap<Revision, Option<Versioned>>>,
    leases: BTreeSet<LeaseId>,
    pub lease_rules: LeaseRules,
}

impl Ledger {
    pub fn new() -> Self {
        let (changes, versions, leases, lease_rules) = Default::default();
        Self {
            store: StateMachine::in_memory(StoreOptions::default()),
            changes,
            versions,
            leases,
            lease_rules,
        }
    }

    pub fn apply(&mut self, Commit { id, op, appended_ns, committed_ns }: Commit) -> Result<(), String> {
        let mut next = self.revision() + 1;
        let ends_leases =
            |command: &Command| matches!(command, Command::UpdateLeases { .. } | Command::RevokeLease { .. });
        let is_about_keys = !matches!(&op, Op::Command(command) if ends_leases(command.bare()));
        self.store.apply(&[(id, op)]).map_err(|e| format!("entry {id:?} cannot be applied: {e}"))?;
        while next <= self.revision() {
            let read = self.store.history().and_then(|all| all.events(next, |_| Interest::EventAndBefore));
            let read = read.map_err(|e| format!("the events of entry {id:?} cannot be read: {e}"))?;
            read.events.into_iter().try_for_each(|event| self.add(event, appended_ns))?;
            next = read.next;
        }
        let leases: BTreeSet<_> = self.store.leases().after(None).map(|lease| lease.terms.id).collect();
        for ended in &std::mem::replace(&mut self.leases, leases) - &self.leases {
            if is_about_keys {
                self.lease_rules.abandoned(ended)?;
            }
            self.lease_rules.ended(ended, committed_ns)?;
            let mut current =
                self.versions.iter().filter_map(|(key, all)| Some((key, all.values().last()?.as_ref()?)));
            if let Some((key, _)) = current.find(|(_, found)| found.lease == Some(ended)) {
                return Err(format!("a key outlives its lease: {key:?} of {ended}"));
            }
        }
        let is_left_behind =
            |id: &&LeaseId| self.lease_rules.needs_a_key(**id) && self.store.leases().key_count(**id) == 0;
        match self.leases.iter().find(is_left_behind) {
            Some(id) => Err(format!("the lease of a write outlives its keys: {id}")),
            None => Ok(()),
        }
    }

    fn add(&mut self, event: KeyEvent, appended_ns: u64) -> Result<(), String> {
        let versions = self.versions.entry(event.key.clone()).or_default();
        let before = versions.values().last().cloned().flatten();
        let next = before.as_ref().map_or((event.revision, 1), |old| (old.created, old.version + 1));
        let follows = event.after.as_ref().map_or(before.is_some(), |new| (new.created, new.version) == next);
        if event.before != before || !follows {
            return Err(format!("an event does not follow the previous one: {event:?} after {before:?}"));
        }
        let is_expiry = event.after.is_none() && event.key.as_bytes().starts_with(LEASED_PREFIX.as_bytes());
        if is_expiry
            && before.and_then(|old| old.lease).is_none_or(|id| self.store.leases().get(id).is_some())
        {
            return Err(format!("a key is deleted although its lease exists: {event:?}"));
        }
        versions.insert(event.revision, event.after.clone());
        let change = self.changes.entry(event.revision).or_insert(Change { events: Vec::new(), appended_ns });
        change.events.push(event);
        Ok(())
    }

    pub fn revision(&self) -> Revision {
        self.store.revision()
    }

    pub fn span(&self) -> HistorySpan {
        self.store.history().map(|history| history.span()).unwrap_or_default()
    }

    pub fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    pub fn changes(&self, revisions: RangeInclusive<Revision>) -> impl Iterator<Item = (Revision, &Change)> {
        let (first, last) = revisions.into_inner();
        self.changes
            .range(first..)
            .map(|(revision, change)| (*revision, change))
            .take_while(move |(at, _)| *at <= last)
    }

    pub fn get(&self, key: &Key, revision: Revision) -> Option<Versioned> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.clone()
    }

    pub fn state(&self, keys: &KeySet, revision: Revision) -> State {
        let wanted = self.versions.keys().filter(|key| keys.contains(key.as_bytes()));
        wanted.filter_map(|key| Some((key.clone(), self.get(key, revision)?))).collect()
    }
}
