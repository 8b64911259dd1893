//! Writes a key with a TTL, as a session store does. Then it may attach another key to the lease of that write, renew the lease, or
//! delete a key. All clients use the same few keys, so they take keys from each other's leases.

use vaultdb_actors::replicate;
use vaultdb_kv::{Command, Key, LeaseChoice, Value, Write};

use super::leases::{keep_alive, new_terms, promised_until};
use super::session::Session;
use crate::events::{check, record};
use crate::machine;
use crate::random::Random;

const KEYS: u64 = 4;
/// A client takes up to this many steps after its write.
const STEPS_MAX: u64 = 4;

pub async fn visit(session: &Session, random: &mut Random) {
    let terms = new_terms(session, random);
    let sent_ns = machine::now_ns();
    session.ledger().lease_rules.expect_write(terms.id);
    let write = set(LeaseChoice::New(terms.clone()), random);
    if !send(session, write, random).await {
        return;
    }
    record(&format!("a write has created lease {} for {:?}", terms.id, terms.ttl.duration()));
    session.count("writes with a TTL");
    let until_ns = promised_until(session, &terms, sent_ns);
    check(session.ledger().lease_rules.promised_to_writer(terms.id, until_ns));
    for _ in 0..random.below(STEPS_MAX + 1) {
        // The ledger checks each step, whatever its outcome.
        match random.below(3) {
            0 => send(session, set(LeaseChoice::Existing(terms.id), random), random).await,
            1 => send(session, Command::Delete { key: any_key(random) }, random).await,
            _ => {
                session.ledger().lease_rules.expect_keepalive(terms.id);
                keep_alive(session, session.any_node(random), &terms).await
            }
        };
    }
}

fn any_key(random: &mut Random) -> Key {
    Key::new(format!("e/{}", random.below(KEYS))).expect("short")
}

fn set(lease: LeaseChoice, random: &mut Random) -> Command {
    Write::SetLeased { pairs: vec![(any_key(random), Value::new())], lease }.into()
}

/// Returns whether the command was acknowledged.
async fn send(session: &Session, command: Command, random: &mut Random) -> bool {
    let work = async move |worker, deadline| replicate(&worker, command, deadline).await;
    session.call(session.any_node(random), work).await.is_some_and(|applied| applied.is_ok())
}
