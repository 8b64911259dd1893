//! Grants leases, attaches keys, renews them for a while, and then revokes them or lets them expire.

use std::future::Future;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, Instant};
use vaultdb_actors::{leases, transact, TxnOptions};
use vaultdb_kv::transaction::{Attach, Operation};
use vaultdb_kv::{Key, LeaseId, LeaseTerms, ReadError, Refusal, Value};

use super::ledger::LEASED_PREFIX;
use super::session::Session;
use crate::events::{check, fail, record};
use crate::machine;
use crate::random::Random;

const KEEPALIVES_PER_TTL: u32 = 3;
/// After a keepalive has failed.
const RETRY_MS: u64 = 100;
/// A lease is renewed for up to this many TTLs.
const HELD_TTLS_MAX: u64 = 5;
/// Of one client. Its next lease takes some over while the previous one expires.
const KEYS: u64 = 3;
const POLL_MS: u64 = 500;

pub async fn hold(session: &Session, client: u64, random: &mut Random) {
    let Some(terms) = grant(session, random).await else { return };
    let held = terms.ttl.duration().mul_f64(random.below(HELD_TTLS_MAX * 100) as f64 / 100.0);
    let nodes = any_majority(session, random);
    let work = async {
        let key = Key::new(format!("{LEASED_PREFIX}{client}/{}", random.below(KEYS))).expect("short");
        attach(session, session.any_node(random), key, terms.id).await;
        let end = Instant::now() + held;
        while Instant::now() < end && !session.is_stopped() {
            sleep(session.span(POLL_MS)).await;
        }
    };
    renew_during(session, &terms, &nodes, work).await;
    match random.below(4) {
        0 => revoke(session, terms.id, random).await,
        // A last keepalive at about the time of the expiry either fails or counts.
        1 if !session.is_stopped() => {
            sleep(terms.ttl.duration().mul_f64(random.between(60, 110) as f64 / 100.0)).await;
            keep_alive(session, session.any_node(random), &terms).await;
        }
        _ => {}
    }
}

pub fn new_terms(session: &Session, random: &mut Random) -> LeaseTerms {
    let [least, most] = session.scenario.ttl_seconds;
    let ttl = random.between(least, most).try_into().expect("the scenario has valid TTLs");
    LeaseTerms { id: LeaseId::new(session.number().cast_signed()).expect("not 0"), ttl, owner: None }
}

pub async fn grant(session: &Session, random: &mut Random) -> Option<LeaseTerms> {
    let (terms, sent_ns) = (new_terms(session, random), machine::now_ns());
    let asked = terms.clone();
    let work = async move |worker, deadline| leases::grant(&worker, asked, None, deadline).await;
    session.call(session.any_node(random), work).await?.ok()?;
    record(&format!("lease {} is granted for {:?}", terms.id, terms.ttl.duration()));
    session.count("leases");
    promise(session, &terms, sent_ns);
    Some(terms)
}

pub fn promise(session: &Session, terms: &LeaseTerms, sent_ns: u64) {
    check(session.ledger().lease_rules.promised(terms.id, promised_until(session, terms, sent_ns)));
}

/// The lease lives for its TTL after a request that was sent at this time, less what the leader's clock may run fast.
pub fn promised_until(session: &Session, terms: &LeaseTerms, sent_ns: u64) -> u64 {
    sent_ns + terms.ttl.seconds() * 1_000 * (1_000_000 - session.scenario.drift_ppm)
}

async fn attach(session: &Session, node: usize, key: Key, id: LeaseId) {
    let set =
        Operation::Set { key, value: Some(Value::new()), lease: Attach::To(Some(id)), with_before: false };
    let work =
        async move |worker, deadline| transact(&worker, set.into(), TxnOptions::default(), deadline).await;
    // The ledger checks the key, whatever the outcome.
    drop(session.call(node, work).await);
}

pub async fn revoke(session: &Session, id: LeaseId, random: &mut Random) {
    session.ledger().lease_rules.allow_end(id);
    let oldest = session.seen();
    let work = async move |worker, deadline| leases::revoke(&worker, id, deadline).await;
    if let Some(Ok(revision)) = session.call(session.any_node(random), work).await {
        record(&format!("lease {id} is revoked"));
        session.answered("revoked leases", revision, oldest);
        if !session.ledger().lease_rules.has_ended(id) {
            fail(&format!("a revoked lease still exists: {id}"));
        }
    }
}

/// Whichever nodes have a quorum, one of these is among them.
pub fn any_majority(session: &Session, random: &mut Random) -> Vec<usize> {
    let (first, count) = (session.any_node(random), session.cluster.count());
    (first..=first + count / 2).map(|node| node % count).collect()
}

/// Sends keepalives to each of the nodes. Once one has succeeded, the lease must last until `work` is done, whatever fails.
pub async fn renew_during<T>(
    session: &Session,
    terms: &LeaseTerms,
    nodes: &[usize],
    work: impl Future<Output = T>,
) -> T {
    let renew = async |node: &usize| loop {
        let pause: Duration = match keep_alive(session, *node, terms).await {
            true => {
                session.ledger().lease_rules.set_renewed(terms.id, true);
                terms.ttl.duration() / KEEPALIVES_PER_TTL
            }
            false => session.span(RETRY_MS),
        };
        sleep(pause).await;
    };
    let done = tokio::select! {
        biased;
        done = work => done,
        _ = join_all(nodes.iter().map(renew)) => unreachable!("keepalives go on"),
    };
    session.ledger().lease_rules.set_renewed(terms.id, false);
    record(&format!("lease {} is no longer renewed", terms.id));
    done
}

pub async fn keep_alive(session: &Session, node: usize, terms: &LeaseTerms) -> bool {
    let (id, sent_ns) = (terms.id, machine::now_ns());
    let work = async move |worker, deadline| leases::keep_alive(&worker, id, deadline).await;
    match session.call(node, work).await {
        Some(Ok(_)) => {
            record(&format!("lease {id} is renewed through {}", session.cluster.name(node)));
            session.count("keepalives");
            promise(session, terms, sent_ns);
            true
        }
        Some(Err(ReadError::Refused(Refusal::LeaseNotFound)))
            if !session.ledger().lease_rules.has_ended(id) =>
        {
            fail(&format!("a keepalive does not find a lease that exists: {id}"))
        }
        Some(Err(_)) | None => false,
    }
}
