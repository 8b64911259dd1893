//! Checks the answers of the etcd port against the events of a watch. Both are JSON, as `etcdctl` prints them.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{Engine, BASE64_STANDARD};
use serde_json::Value;

/// No value is written by two calls.
#[derive(Debug, Clone)]
pub enum Call {
    Put {
        key: String,
        value: String,
    },
    Delete {
        key: String,
    },
    /// A transaction that sets all keys if the version of the first one is below a limit.
    PutIf {
        keys: [String; 2],
        version_below: u64,
        value: String,
    },
    /// Reads all keys, now or at a revision.
    List {
        at: Option<u64>,
    },
}

#[derive(Debug, Clone)]
pub struct Operation {
    pub call: Call,
    /// The newest revision in any answer when the call began.
    pub seen: u64,
    /// `None`: it takes effect once, at any later time, or never.
    pub answer: Option<Value>,
}

/// By key.
type State = BTreeMap<String, Value>;

/// What the events tell.
#[derive(Default)]
struct Stream {
    states: BTreeMap<u64, State>,
    /// The revision and the keys of each value.
    writes: BTreeMap<String, (u64, Vec<String>)>,
    /// Those that no answer has claimed yet.
    deletes: BTreeSet<(String, u64)>,
}

/// `events` are all of a cluster that was empty, and to which nobody else has written.
pub fn check(events: &[Value], operations: &[Operation]) -> Result<(), String> {
    let mut stream = Stream::replay(events)?;
    for operation in operations {
        stream.check_answer(operation).map_err(|reason| format!("{reason}: {operation:?}"))?;
    }
    // Each remaining delete needs a call without an answer that began before it.
    let mut open: Vec<_> = operations.iter().filter(|operation| operation.answer.is_none()).collect();
    open.sort_by_key(|operation| operation.seen);
    for (deleted, revision) in &stream.deletes {
        let explains = |open: &&Operation| matches!(&open.call, Call::Delete { key } if key == deleted);
        let found = open.iter().position(explains).filter(|first| open[*first].seen < *revision);
        open.remove(found.ok_or(format!("no call explains the delete of {deleted} at {revision}"))?);
    }
    Ok(())
}

/// etcdctl leaves out fields that are 0.
fn number(field: &Value) -> u64 {
    field.as_u64().unwrap_or(0)
}

fn text(field: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(field.as_str().unwrap()).unwrap()).unwrap()
}

fn ensure(holds: bool, violation: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| violation.to_owned())
}

impl Stream {
    fn replay(events: &[Value]) -> Result<Self, String> {
        let (mut stream, mut state) = (Self::default(), State::new());
        stream.states.insert(1, State::new());
        let revisions = events.chunk_by(|one, next| one["kv"]["mod_revision"] == next["kv"]["mod_revision"]);
        for (revision, events) in (2..).zip(revisions) {
            for event in events {
                stream.add(&mut state, revision, event).map_err(|reason| format!("{reason}: {event}"))?;
            }
            stream.states.insert(revision, state.clone());
        }
        Ok(stream)
    }

    fn add(&mut self, state: &mut State, revision: u64, event: &Value) -> Result<(), String> {
        let (new, key) = (&event["kv"], text(&event["kv"]["key"]));
        let old = state.remove(&key).unwrap_or_default();
        ensure(new["mod_revision"] == revision, "an event is missing, repeated or out of order")?;
        ensure(event["prev_kv"] == old, "wrong old value")?;
        if event["type"] == 1 {
            self.deletes.insert((key, revision));
            return Ok(());
        }
        let created = old["create_revision"].as_u64().unwrap_or(revision);
        ensure(
            new["version"] == number(&old["version"]) + 1 && new["create_revision"] == created,
            "wrong version",
        )?;
        let (first, keys) = self.writes.entry(text(&new["value"])).or_insert((revision, Vec::new()));
        ensure(*first == revision, &format!("applied twice, first at revision {first}"))?;
        keys.push(key.clone());
        state.insert(key, new.clone());
        Ok(())
    }

    fn check_answer(&mut self, Operation { call, seen, answer }: &Operation) -> Result<(), String> {
        let written = self.check_write(call, *seen)?;
        let Some(answer) = answer else { return Ok(()) };
        let revision = number(&answer["header"]["revision"]);
        ensure(revision >= *seen, "older than an earlier answer")?;
        ensure(self.states.contains_key(&revision), "the watch does not have the revision")?;
        match call {
            Call::Put { key, .. } => {
                ensure(written == Some(revision), "not applied at the revision of the answer")?;
                ensure(answer["prev_kv"] == *self.get(key, revision - 1), "wrong old value")
            }
            Call::PutIf { .. } if answer["succeeded"] == true => {
                ensure(written == Some(revision), "not applied at the revision of the answer")
            }
            Call::PutIf { keys, version_below, .. } => {
                ensure(written.is_none(), "applied, but reported as failed")?;
                ensure(
                    number(&self.get(&keys[0], revision)["version"]) >= *version_below,
                    "the comparison held",
                )
            }
            Call::Delete { key } if answer["deleted"] == 1 => {
                ensure(revision > *seen && self.deletes.remove(&(key.clone(), revision)), "not its delete")?;
                ensure(answer["prev_kvs"][0] == *self.get(key, revision - 1), "wrong old value")
            }
            Call::Delete { key } => {
                ensure(number(&answer["deleted"]) == 0 && self.get(key, revision).is_null(), "the key exists")
            }
            Call::List { at } => {
                let listed = answer["kvs"].as_array().into_iter().flatten();
                ensure(listed.eq(self.states[&at.unwrap_or(revision)].values()), "wrong keys")
            }
        }
    }

    /// The revision at which the call set its value, with or without an answer.
    fn check_write(&self, call: &Call, seen: u64) -> Result<Option<u64>, String> {
        let (keys, value, version_below) = match call {
            Call::Put { key, value } => (std::slice::from_ref(key), value, u64::MAX),
            Call::PutIf { keys, version_below, value } => (&keys[..], value, *version_below),
            Call::Delete { .. } | Call::List { .. } => return Ok(None),
        };
        let Some((revision, written)) = self.writes.get(value) else { return Ok(None) };
        ensure(*revision > seen, "applied before it began")?;
        ensure(written == keys, "other keys were set")?;
        ensure(
            number(&self.get(&keys[0], revision - 1)["version"]) < version_below,
            "the comparison failed",
        )?;
        Ok(Some(*revision))
    }

    /// Null if the key does not exist.
    fn get(&self, key: &str, revision: u64) -> &Value {
        self.states[&revision].get(key).unwrap_or(&Value::Null)
    }
}
