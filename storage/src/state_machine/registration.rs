//! Assigns node ids.

use vaultdb_kv::{MemberAddr, NodeId};

use crate::state::changes::{Changes, Metadata, Registration};

/// A repeated registration gets the same id. A node that lost its disk has a new instance and gets a new id; ids
/// are never reused.
pub(super) fn register<'e>(
    before: &Metadata,
    changes: &mut Changes<'e>,
    name: &'e str,
    instance: &Option<String>,
    addr: &MemberAddr,
) -> NodeId {
    let Changes { registered, last_node_id, .. } = changes;
    let latest = registered.get(name).or_else(|| before.registrations.get(name));
    let is_same_node = |latest: &&Registration| match (&latest.instance, instance) {
        (Some(known), Some(asking)) => known == asking,
        // A manual registration has no instance, so only the address can be compared.
        (None, _) | (_, None) => latest.addr.may_be(addr),
    };
    let registration = match latest.filter(is_same_node) {
        Some(latest) => Registration {
            id: latest.id,
            instance: instance.clone().or_else(|| latest.instance.clone()),
            addr: MemberAddr {
                raft: addr.raft.clone(),
                http: if addr.http.is_empty() { latest.addr.http.clone() } else { addr.http.clone() },
            },
        },
        None => {
            *last_node_id += 1;
            Registration { id: *last_node_id, instance: instance.clone(), addr: addr.clone() }
        }
    };
    let id = registration.id;
    registered.insert(name, registration);
    id
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::{ApplyResult, Command};

    use super::*;
    use crate::{LogId, Op, StateMachine, StoreOptions};

    fn addr(raft: &str, http: &str) -> MemberAddr {
        MemberAddr { raft: raft.into(), http: http.into() }
    }

    fn register(requests: &[(&str, Option<&str>, MemberAddr)], batch_size: usize) -> (Vec<NodeId>, Metadata) {
        let store = StateMachine::in_memory(StoreOptions::default());
        let mut ids = Vec::new();
        let entries: Vec<(LogId, Op)> = requests
            .iter()
            .zip(1..)
            .map(|((name, instance, addr), index)| {
                let command = Command::RegisterNode {
                    name: (*name).into(),
                    instance: instance.map(Into::into),
                    addr: addr.clone(),
                };
                (LogId { term: 1, index }, Op::Command(command.into()))
            })
            .collect();
        for batch in entries.chunks(batch_size) {
            let answers = store.apply(batch).expect("in order");
            ids.extend(answers.into_iter().map(|answer| match answer.result {
                ApplyResult::NodeRegistered { id } => id,
                other => panic!("not a registration: {other:?}"),
            }));
        }
        let metadata = store.state.metadata().clone();
        (ids, metadata)
    }

    /// However the entries are batched.
    #[test]
    fn registration_rules() {
        let (a, b) = (addr("a:1", "a:2"), addr("b:1", "b:2"));
        let requests = [
            ("n", Some("x"), a.clone()),  // first: 1
            ("n", Some("x"), a.clone()),  // repeated: 1
            ("n", Some("x"), b.clone()),  // moved to another address: 1
            ("n", None, b.clone()),       // manually, with the same address: 1
            ("n", None, addr("b:1", "")), // manually, without the HTTP address: 1
            ("n", Some("y"), b.clone()),  // lost its disk: 2
            ("n", Some("x"), b.clone()),  // the old instance is another node by now: 3
            ("m", None, a.clone()),       // another name, manually: 4
            ("m", None, a.clone()),       // repeated: 4
            ("m", Some("z"), a.clone()),  // the node itself takes over the id: 4
            ("m", Some("w"), a.clone()),  // lost its disk: 5
            ("m", None, b.clone()),       // manually, with another address: 6
            ("m", Some("w"), a.clone()),  // the latest registration has another address: 7
            ("m", None, addr("a:1", "")), // manually: what is known is kept: 7
        ];
        let expected = [1, 1, 1, 1, 1, 2, 3, 4, 4, 4, 5, 6, 7, 7];
        for batch_size in [1, 2, 5, requests.len()] {
            let (ids, metadata) = register(&requests, batch_size);
            assert_eq!(ids, expected, "batches of {batch_size}");
            assert_eq!(metadata.last_node_id, 7);
            for (name, expected) in [("n", (3, Some("x"), &b)), ("m", (7, Some("w"), &a))] {
                let latest = &metadata.registrations[name];
                assert_eq!((latest.id, latest.instance.as_deref(), &latest.addr), expected);
            }
        }
    }
}
