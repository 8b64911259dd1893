//! A range that is read without waiting has every applied write, also one that is still in the write buffer.

use vaultdb_kv::transaction::{Get, OpAnswer, Operation};
use vaultdb_kv::{version, Command, KeyBounds, KeySet};
use vaultdb_storage::{ReadFailure, StateMachine, StoreOptions};

use crate::common::history::{apply, open_history, set};
use crate::common::store::{key, mix};

#[test]
fn short_ranges_are_never_stale() {
    let dir = tempfile::tempdir().unwrap();
    let store = StateMachine::open(dir.path(), StoreOptions::default()).unwrap();
    apply(&store, &[Command::RaiseVersion { to: version::QUOTAS }]);
    let (mut model, mut read_at_once) = (std::collections::BTreeMap::new(), 0);
    for step in 0..300 {
        let number = mix(step) % 60;
        if step % 4 == 3 {
            apply(&store, &[Command::Delete { key: key(number) }]);
            model.remove(&key(number));
        } else {
            model.insert(key(number), apply(&store, &[set([number], "v")])[0].revision);
        }
        let keys = KeySet::Range(KeyBounds::prefix(key(1 + step % 5).as_bytes()));
        let expected = Vec::from_iter(model.iter().filter(|(key, _)| keys.contains(key.as_bytes())));
        let txn = Operation::Get(Get { limit: Some(8), ..Get::new(keys) }).into();
        let read = |may_wait| {
            let history = open_history(&store, may_wait)?;
            history.answer(&txn, &history.decide(&txn)?, history.span().current, 1 << 20)
        };
        let (mut answer, _) = match read(false) {
            Err(ReadFailure::NeedsDisk) => read(true).unwrap(),
            quick => quick.inspect(|_| read_at_once += 1).unwrap(),
        };
        let (_, OpAnswer::Found(found)) = answer.results.remove(0) else { panic!("not found") };
        assert_eq!((found.count, found.more), (expected.len() as u64, expected.len() > 8));
        assert!(
            found.items.iter().map(|(key, found)| (key, &found.revision)).eq(expected.into_iter().take(8)),
            "step {step}"
        );
    }
    assert!((100..280).contains(&read_at_once), "{read_at_once}");
}
