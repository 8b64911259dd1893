//! Quotas refuse exactly what a simple model refuses, wherever batches begin and whenever a node has restarted.

use std::collections::BTreeMap;
use std::sync::Arc;

use vaultdb_kv::quota::Quota;
use vaultdb_kv::settings::SettingsChange;
use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::{version, ApplyResult, Command, ConditionalWrite, Key, KeyBounds, KeySet, Value, Write};

use crate::common::history::{apply, reopen};
use crate::common::store::{key, mix, open, KEYS};

const PREFIXES: [&str; 3] = ["", "key-1", "key-2"];

#[derive(Default)]
struct Model {
    value_bytes: BTreeMap<Key, usize>,
    quotas: BTreeMap<&'static str, Quota>,
}

impl Model {
    /// Returns a random command, and the prefix whose quota refuses it.
    fn step(&mut self, mut below: impl FnMut(u64) -> u64) -> (Command, Option<String>) {
        let prefix = PREFIXES[below(3) as usize];
        let pairs = Vec::from_iter(
            (0..=below(3)).map(|_| (key(below(KEYS)), Value::from(vec![0; below(600) as usize]))),
        );
        let (mut after, kind) = (self.value_bytes.clone(), below(16));
        let (command, pairs) = match kind {
            0 => {
                let quota = Quota { bytes_max: Some(below(6_000)), keys_max: Some(below(20)) };
                let quota = (below(4) > 0).then_some(quota);
                self.quotas.insert(prefix, quota.unwrap_or_default());
                let change = SettingsChange::SetQuota { prefix: prefix.into(), quota, now_ms: 1 };
                return (Command::ChangeSettings(change.into()), None);
            }
            1 => (Command::Set { pairs: pairs.clone() }, pairs),
            2..6 => {
                let deleted = [
                    KeySet::One(key(below(KEYS))),
                    KeySet::Range(KeyBounds::prefix(key(below(4)).as_bytes())),
                ];
                let is_kept = |key: &Key| !deleted.iter().any(|keys| keys.contains(key.as_bytes()));
                after.retain(|key, _| is_kept(key));
                let pairs = BTreeMap::from_iter(pairs.into_iter().filter(|(key, _)| is_kept(key)));
                let sets = pairs.clone().into_iter().map(|(key, value)| Operation::set(key, value));
                let txn =
                    Txn { success: sets.chain(deleted.map(Operation::delete)).collect(), ..Txn::default() };
                (Write::Txn(Arc::new(txn)).into(), Vec::from_iter(pairs))
            }
            _ => (
                Command::ConditionalWrite(
                    ConditionalWrite::new(Write::Set { pairs: pairs.clone() }, Vec::new(), None).into(),
                ),
                pairs,
            ),
        };
        after.extend(pairs.into_iter().map(|(key, value)| (key, value.len())));
        let exceeded = self.exceeded_by(&after).filter(|_| !matches!(command, Command::Set { .. }));
        if exceeded.is_none() {
            self.value_bytes = after;
        }
        (command, exceeded)
    }

    fn exceeded_by(&self, after: &BTreeMap<Key, usize>) -> Option<String> {
        let exceeded = self.quotas.iter().find(|(prefix, quota)| {
            let [old, new] = [&self.value_bytes, after].map(|state| {
                let own = state.iter().filter(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes()));
                own.fold([0, 0], |[bytes, keys], (key, value)| {
                    [bytes + (key.as_bytes().len() + value) as u64, keys + 1]
                })
            });
            (0..2).any(|i| [quota.bytes_max, quota.keys_max][i].is_some_and(|max| new[i] > old[i].max(max)))
        });
        exceeded.map(|(prefix, _)| (*prefix).to_owned())
    }
}

#[test]
fn refusals_are_those_of_the_model() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, mut model, mut draws, mut counts) = (open(dir.path()), Model::default(), 0, [0, 0]);
    apply(&store, &[Command::RaiseVersion { to: version::QUOTAS }]);
    let mut below = |limit| {
        draws += 1;
        mix(draws) % limit
    };
    for batch in 1..=300 {
        let (commands, expected): (Vec<_>, Vec<_>) = (0..=below(8)).map(|_| model.step(&mut below)).unzip();
        let found = apply(&store, &commands).into_iter().map(|applied| match applied.result {
            ApplyResult::OverQuota(exceeded) => Some(exceeded.prefix),
            _ => None,
        });
        assert_eq!(Vec::from_iter(found), expected, "batch {batch}");
        expected.iter().for_each(|refusal| counts[usize::from(refusal.is_some())] += 1);
        if batch % 30 == 0 {
            store.flush().unwrap();
            store = reopen(store, dir.path());
        }
    }
    assert!(counts.iter().all(|count| *count > 200), "{counts:?}");
}
