//! Competes for one lock, with requests that give up, disconnect, and are repeated on other nodes.
//!
//! Checks that the holder has the oldest key, that it keeps the key, that fences rise, and that no waiter stays behind.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until};
use vaultdb_actors::locks::{acquire, Lock, LockOutcome, LockRequest};
use vaultdb_actors::{transact, TxnOptions};
use vaultdb_kv::transaction::Operation;
use vaultdb_kv::{Key, KeySet, LeaseChoice, LeaseId, LeaseTerms, Limits, Revision, Value};

use super::leases;
use super::session::{Session, REQUEST_MS};
use crate::events::{fail, record};
use crate::machine;
use crate::random::Random;

const NAME: &[u8] = b"lock";
const WAIT_MS_MAX: u64 = 2_000;
const HOLD_MS_MAX: u64 = 1_500;
const ATTEMPTS_MAX: u64 = 4;
const POLL_MS: u64 = 100;
/// After the last fault, for the key of a request that gave up.
const CLEANUP_POLLS_MAX: u64 = 300;

/// The key of the holder, and its fence.
type Held = (Key, Revision);

pub struct Locks {
    session: Rc<Session>,
    /// By the revision at which the lock was acquired.
    fences: RefCell<BTreeMap<Revision, Revision>>,
}

impl Locks {
    pub fn new(session: Rc<Session>) -> Self {
        Self { session, fences: RefCell::default() }
    }

    pub async fn contend(&self, random: &mut Random) {
        match random.one_in(3) {
            true => self.with_new_lease(random).await,
            false => self.with_own_lease(random).await,
        }
    }

    /// The node renews the lease while the request waits, and revokes it if that fails.
    async fn with_new_lease(&self, random: &mut Random) {
        let session = &*self.session;
        let (terms, sent_ns) = (leases::new_terms(session, random), machine::now_ns());
        let outcome = self.request(session.any_node(random), LeaseChoice::New(terms.clone()), random).await;
        let Some(LockOutcome::Acquired { key, fence, .. }) = outcome else { return };
        leases::promise(session, &terms, sent_ns);
        let nodes = leases::any_majority(session, random);
        leases::renew_during(session, &terms, &nodes, self.hold(terms.id, (key, fence), random)).await;
        // Otherwise the holder has crashed.
        if !random.one_in(8) {
            leases::revoke(session, terms.id, random).await;
        }
    }

    async fn with_own_lease(&self, random: &mut Random) {
        let session = &*self.session;
        let Some(terms) = leases::grant(session, random).await else { return };
        let nodes = leases::any_majority(session, random);
        let work = async {
            match random.one_in(3) {
                true => self.try_once(&terms, random).await,
                false => self.try_repeatedly(&terms, random).await,
            }
        };
        leases::renew_during(session, &terms, &nodes, work).await;
        leases::revoke(session, terms.id, random).await;
    }

    async fn try_repeatedly(&self, terms: &LeaseTerms, random: &mut Random) {
        for _ in 0..ATTEMPTS_MAX {
            let outcome =
                self.request(self.session.any_node(random), LeaseChoice::Existing(terms.id), random).await;
            if let Some(LockOutcome::Acquired { key, fence, .. }) = outcome {
                self.hold(terms.id, (key.clone(), fence), random).await;
                return self.release(key, random).await;
            }
        }
    }

    /// A request that fails must leave the queue, unless its node is stopped.
    async fn try_once(&self, terms: &LeaseTerms, random: &mut Random) {
        let (session, key) = (&self.session, Lock::named(NAME).key(terms.id).expect("short"));
        let node = session.any_node(random);
        let (process, patience) = (session.cluster.process(node), session.span(WAIT_MS_MAX + 4 * REQUEST_MS));
        let (limit, lease) = (session.span(random.below(WAIT_MS_MAX)), LeaseChoice::Existing(terms.id));
        let request = self.lock_request(lease);
        let work = async move |worker, _| acquire(&worker, request, (Value::new(), ()), sleep(limit)).await;
        // Without an answer, the client cannot know whether it holds the lock.
        let Some(Ok(LockOutcome::GaveUp) | Err(_)) = session.call_for(node, patience, work).await else {
            return;
        };
        sleep(session.span(POLL_MS)).await;
        let mut polls = 0;
        while session.cluster.process(node) == process && session.ledger().get(&key, Revision::MAX).is_some()
        {
            polls += u64::from(session.is_stopped());
            if polls > CLEANUP_POLLS_MAX {
                fail(&format!("a request that gave up still has its key: {key:?}"));
            }
            sleep(session.span(POLL_MS)).await;
        }
        session.count("waiters that left");
    }

    fn lock_request(&self, lease: LeaseChoice) -> LockRequest {
        let step_timeout = self.session.span(REQUEST_MS);
        LockRequest { lock: Lock::named(NAME), lease, limits: Limits::default(), step_timeout }
    }

    /// `None`: an error, or no answer in time. The node may or may not notice that its client has left.
    async fn request(&self, node: usize, lease: LeaseChoice, random: &mut Random) -> Option<LockOutcome> {
        let session = &self.session;
        let (id, oldest, request) = (lease.id(), session.seen(), self.lock_request(lease));
        let (wait, notices) = (session.span(random.below(WAIT_MS_MAX)), random.one_in(2));
        let (_connection, closed) = oneshot::channel::<()>();
        let value = Value::from(session.number().to_string());
        let own = value.clone();
        let work = async move |worker, deadline: std::time::Instant| {
            tokio::select! {
                biased;
                outcome = acquire(&worker, request, (own, ()), sleep_until(deadline.into())) => outcome.ok(),
                _ = closed, if notices => None,
            }
        };
        record(&format!("lease {id} asks {} for the lock", session.cluster.name(node)));
        let outcome = session.call_for(node, wait, work).await.flatten();
        record(&format!("lease {id} is told {outcome:?} by {}", session.cluster.name(node)));
        match &outcome {
            Some(LockOutcome::Acquired { key, fence, revision }) => {
                session.answered("acquired locks", *revision, oldest);
                self.check_holder((key.clone(), *fence), *revision);
            }
            Some(LockOutcome::Removed) => self.check_removed(id, &value, oldest),
            Some(LockOutcome::GaveUp) | None => {}
        }
        outcome
    }

    /// An earlier attempt may reach the log after this one. It then counts as the later request, and takes the key with it.
    fn check_removed(&self, lease: LeaseId, value: &Value, since: Revision) {
        let (ledger, key) = (self.session.ledger(), Lock::named(NAME).key(lease).expect("short"));
        if ledger.lease_rules.has_ended(lease) {
            return;
        }
        let events = ledger.changes(since..=Revision::MAX).flat_map(|(_, change)| &change.events);
        let mut values =
            events.filter(|event| event.key == key).map(|event| Some(&event.after.as_ref()?.value));
        // Skips to the first event after the writes of this request.
        values.position(|written| written == Some(value));
        if values.find(|written| *written != Some(value)).flatten().is_none() {
            fail(&format!("a waiter is removed although its lease exists: {lease}"));
        }
        self.session.count("waiters overtaken by an earlier attempt");
    }

    fn check_holder(&self, held: Held, revision: Revision) {
        let contenders = self.session.ledger().state(&KeySet::Range(Lock::named(NAME).0), revision);
        let oldest =
            contenders.into_iter().map(|(key, found)| (key, found.created)).min_by_key(|(_, fence)| *fence);
        if oldest.as_ref() != Some(&held) {
            fail(&format!(
                "a lock is acquired out of turn: by {held:?} at revision {revision}, not {oldest:?}"
            ));
        }
        let mut fences = self.fences.borrow_mut();
        fences.insert(revision, held.1);
        if !fences.values().is_sorted() {
            fail(&format!("a fence is lower than an earlier one: {held:?} at revision {revision}"));
        }
    }

    async fn hold(&self, lease: LeaseId, (key, fence): Held, random: &mut Random) {
        self.session.pause(random, HOLD_MS_MAX).await;
        let ledger = self.session.ledger();
        let is_held = ledger.get(&key, Revision::MAX).is_some_and(|found| found.created == fence);
        if !is_held && !ledger.lease_rules.has_ended(lease) {
            fail(&format!("a holder has lost its key although its lease exists: {key:?} with fence {fence}"));
        }
    }

    /// If this fails, the end of the lease releases the lock.
    async fn release(&self, key: Key, random: &mut Random) {
        let delete = Operation::delete(KeySet::One(key)).into();
        let work =
            async move |worker, deadline| transact(&worker, delete, TxnOptions::default(), deadline).await;
        drop(self.session.call(self.session.any_node(random), work).await);
    }
}
