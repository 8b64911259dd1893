//! A model of the history that keeps a copy of every state, and random commands for it.

use std::collections::{BTreeMap, BTreeSet};

use vaultdb_kv::transaction::{
    Attach, Compare, Detail, Found, Get, Item, OpAnswer, Operand, Operation, Relation, SortBy, Txn, TxnAnswer,
};
use vaultdb_kv::{
    Command, Key, KeyBounds, KeyEvent, KeySet, LeaseId, LeaseTerms, Limits, Refusal, Revision, Ttl, Value,
    Versioned, Write,
};

use super::store::{key, mix};

const KEYS: u64 = 9;

pub type State = BTreeMap<Key, Versioned>;

#[derive(Clone)]
pub struct HistoryModel {
    /// By revision.
    pub states: Vec<State>,
    pub events: Vec<KeyEvent>,
    pub oldest: Revision,
    pub time_ms: u64,
    pub leases: BTreeSet<LeaseId>,
}

/// A revision in the making.
struct Draft {
    state: State,
    events: Vec<KeyEvent>,
    /// Errors of writes come first.
    reads: Result<(), Refusal>,
}

impl HistoryModel {
    pub fn new() -> Self {
        Self {
            states: vec![State::new(); 2],
            events: Vec::new(),
            oldest: 0,
            time_ms: 0,
            leases: BTreeSet::new(),
        }
    }

    pub fn current(&self) -> Revision {
        self.states.len() as u64 - 1
    }

    /// Only transactions have an answer here.
    pub fn apply(&mut self, command: &Command) -> Result<Option<TxnAnswer>, Refusal> {
        let mut draft =
            Draft { state: self.states.last().unwrap().clone(), events: Vec::new(), reads: Ok(()) };
        let mut answer = None;
        match command {
            Command::Timed { unix_ms, command } => {
                self.time_ms = self.time_ms.max(*unix_ms);
                return self.apply(command);
            }
            Command::Compact { revision } if *revision == self.oldest => {
                return Err(Refusal::Compacted { oldest: self.oldest })
            }
            Command::Compact { revision } => {
                self.state_at(*revision)?;
                self.oldest = *revision;
                return Ok(None);
            }
            Command::Set { pairs } => {
                let mut last: BTreeMap<_, _> = pairs.iter().cloned().collect();
                for (key, value) in pairs.iter().filter_map(|(key, _)| last.remove_entry(key)) {
                    self.write(&mut draft, &key, Some(value), None);
                }
            }
            Command::Delete { key } => self.write(&mut draft, key, None, None),
            Command::RevokeLease { id } => {
                self.leases.take(id).ok_or(Refusal::LeaseNotFound)?;
                self.keys_of(*id).for_each(|key| self.write(&mut draft, key, None, None));
            }
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::GrantLease(terms) => {
                    self.leases.insert(terms.id).then_some(()).ok_or(Refusal::LeaseExists)?
                }
                _ => answer = Some(self.run(&mut draft, txn_of(command).unwrap())?),
            },
            other => panic!("not in this model: {other:?}"),
        }
        draft.reads?;
        if matches!(command, Command::Delete { .. }) || !draft.events.is_empty() {
            self.states.push(draft.state);
            self.events.extend(draft.events);
        }
        Ok(answer)
    }

    pub fn keys_of(&self, id: LeaseId) -> impl Iterator<Item = &Key> {
        self.states
            .last()
            .unwrap()
            .iter()
            .filter(move |(_, found)| found.lease == Some(id))
            .map(|(key, _)| key)
    }

    pub fn state_at(&self, revision: Revision) -> Result<&State, Refusal> {
        if revision < self.oldest {
            return Err(Refusal::Compacted { oldest: self.oldest });
        }
        self.states.get(revision as usize).ok_or(Refusal::FutureRevision { current: self.current() })
    }

    fn write(&self, draft: &mut Draft, key: &Key, value: Option<Value>, lease: Option<LeaseId>) {
        let (revision, before) = (self.current() + 1, draft.state.remove(key));
        let (created, version) = before.as_ref().map_or((revision, 1), |old| (old.created, old.version + 1));
        let after = value.map(|value| Versioned { value, revision, created, version, lease });
        draft.state.extend(after.clone().map(|after| (key.clone(), after)));
        if before != after {
            draft.events.push(KeyEvent {
                key: key.clone(),
                revision,
                time_ms: self.time_ms,
                before,
                after,
                new_lease: None,
                author: None,
                note: None,
            });
        }
    }

    fn run(&self, draft: &mut Draft, txn: &Txn) -> Result<TxnAnswer, Refusal> {
        let succeeded = txn.compare.iter().all(|compare| holds(self.states.last().unwrap(), compare));
        let mut results = Vec::new();
        for operation in if succeeded { &txn.success } else { &txn.failure } {
            let answer = match operation {
                Operation::Set { key, value, lease, with_before } => {
                    let before = draft.state.get(key).map(|old| (key.clone(), old.clone()));
                    let lease = match *lease {
                        Attach::Unchanged => before.as_ref().ok_or(Refusal::KeyNotFound)?.1.lease,
                        Attach::To(Some(id)) if !self.leases.contains(&id) => {
                            return Err(Refusal::LeaseNotFound)
                        }
                        Attach::To(lease) => lease,
                    };
                    self.write(draft, key, value.clone(), lease);
                    OpAnswer::Set { before: before.filter(|_| *with_before) }
                }
                Operation::Delete { keys, with_before } => {
                    let before = select(&draft.state, keys);
                    before.iter().for_each(|(key, _)| self.write(draft, key, None, None));
                    OpAnswer::Deleted {
                        count: before.len() as u64,
                        before: if *with_before { before } else { vec![] },
                    }
                }
                Operation::Get(get) => {
                    let state = get.revision.map_or(Ok(&draft.state), |at| self.state_at(at));
                    draft.reads = draft.reads.and(state.map(drop));
                    OpAnswer::Found(state.map(|state| find(state, get)).unwrap_or_default())
                }
                Operation::Increment { key, by } => {
                    let old = draft.state.get(key);
                    let count = old.map_or(Ok(0), |old| String::from_utf8_lossy(&old.value).parse::<i128>());
                    let sum = count.map_err(|_| Refusal::NotAnInteger)? + i128::from(*by);
                    let (value, lease) =
                        (i64::try_from(sum).map_err(|_| Refusal::Overflow)?, old.and_then(|old| old.lease));
                    self.write(draft, key, Some(value.to_string().into()), lease);
                    OpAnswer::Incremented { value }
                }
                Operation::Txn(nested) => OpAnswer::Txn(self.run(draft, nested)?),
            };
            results.push((self.current() + u64::from(!draft.events.is_empty()), answer));
        }
        Ok(TxnAnswer { succeeded, results })
    }
}

pub fn txn_of(command: &Command) -> Option<&Txn> {
    match command {
        Command::Timed { command, .. } => txn_of(command),
        Command::ConditionalWrite(conditional) => {
            if let Write::Txn(txn) = &conditional.write {
                Some(txn)
            } else {
                None
            }
        }
        _ => None,
    }
}

fn select(state: &State, keys: &KeySet) -> Vec<Item> {
    state.clone().into_iter().filter(|(key, _)| keys.contains(key.as_bytes())).collect()
}

fn holds(state: &State, Compare { keys, relation, operand }: &Compare) -> bool {
    let mut versions: Vec<_> = select(state, keys).iter().map(|(_, found)| found.version as i64).collect();
    versions.resize(versions.len().max(1), 0);
    let Operand::Version(operand) = operand else { panic!("not in this model") };
    versions
        .iter()
        .all(|version| if *relation == Relation::Less { version < operand } else { version != operand })
}

fn find(state: &State, get: &Get) -> Found {
    let mut items = select(state, &get.keys);
    let count = items.len() as u64;
    items.retain(|(_, found)| get.changed_in.contains(&found.revision) && get.detail != Detail::CountOnly);
    match (get.sort_by, get.descending) {
        (SortBy::Key, false) => {}
        (SortBy::Key, true) => items.reverse(),
        (_, descending) => {
            items.sort_by_key(|(_, found)| found.created as i64 * if descending { -1 } else { 1 })
        }
    }
    let limit = get.limit.unwrap_or(count) as usize;
    Found { more: items.len() > limit, items: items.into_iter().take(limit).collect(), count }
}

pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = mix(self.0);
        self.0 % end
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Half of all writes go to one key, so that it has a long history.
    fn key(&mut self) -> Key {
        key(self.below(KEYS) * self.below(2))
    }

    fn lease(&mut self) -> LeaseId {
        LeaseId::new([-1, 2][self.below(2) as usize]).unwrap()
    }

    fn value(&mut self) -> Value {
        if self.one_in(4) {
            return self.below(9).to_string().into();
        }
        vec![b'v'; self.below(4) as usize * 300].into()
    }

    fn keys(&mut self) -> KeySet {
        let [lower, upper] = [self.key(), self.key()].map(|key| key.as_bytes().to_vec());
        match self.below(4) {
            0 | 1 => KeySet::One(self.key()),
            kind => KeySet::Range(KeyBounds { lower, upper: (kind == 2).then_some(upper) }),
        }
    }

    /// Sometimes one that cannot be read.
    fn revision(&mut self, model: &HistoryModel) -> Revision {
        (model.oldest + self.below(model.current() - model.oldest + 3)).saturating_sub(1)
    }

    pub fn command(&mut self, model: &HistoryModel) -> Command {
        match self.below(45) {
            40 => Command::RevokeLease { id: self.lease() },
            41.. => Write::GrantLease(LeaseTerms { id: self.lease(), ttl: Ttl::MIN, owner: None }).into(),
            0 => Command::Compact { revision: self.revision(model) },
            1..4 => Command::Delete { key: self.key() },
            // Some leaders have a clock that is behind.
            4..12 => Command::Timed {
                unix_ms: (model.time_ms + self.below(9)).saturating_sub(3),
                command: self.command(model).into(),
            },
            12..26 => {
                Command::Set { pairs: (0..=self.below(3)).map(|_| (self.key(), self.value())).collect() }
            }
            _ => {
                let mut txns = std::iter::repeat_with(|| self.txn(model));
                Write::Txn(txns.find(|txn| Limits::default().check_txn(txn).is_ok()).unwrap().into()).into()
            }
        }
    }

    fn txn(&mut self, model: &HistoryModel) -> Txn {
        let relation = if self.one_in(2) { Relation::Less } else { Relation::NotEqual };
        let compare =
            vec![Compare { keys: self.keys(), relation, operand: Operand::Version(self.below(4) as i64) }];
        let [success, failure] =
            [(); 2].map(|()| (0..self.below(5)).map(|_| self.operation(model)).collect());
        Txn { compare, success, failure }
    }

    fn operation(&mut self, model: &HistoryModel) -> Operation {
        let with_before = self.one_in(2);
        match self.below(12) {
            0 => Operation::Txn(self.txn(model)),
            1 | 2 => Operation::Delete { keys: self.keys(), with_before },
            7 => Operation::Increment { key: self.key(), by: [-3, 1, i64::MAX][self.below(3) as usize] },
            3..7 => {
                let lease = match self.below(5) {
                    0 => Attach::Unchanged,
                    1 => Attach::To(None),
                    _ => Attach::To(Some(self.lease())),
                };
                Operation::Set { key: self.key(), value: Some(self.value()), lease, with_before }
            }
            _ => Operation::Get(Get {
                revision: self.one_in(3).then(|| self.revision(model)),
                limit: self.one_in(2).then(|| 1 + self.below(3)),
                sort_by: if self.one_in(3) { SortBy::Created } else { SortBy::Key },
                descending: self.one_in(3),
                detail: if self.one_in(9) { Detail::CountOnly } else { Detail::Values },
                changed_in: self.revision(model) * self.below(2)..=Revision::MAX,
                ..Get::new(self.keys())
            }),
        }
    }
}
