//! Clients of transactions, watches, leases, locks and the history. They call the actors of the nodes, as both ports do.
//!
//! 1. `ledger` applies the committed log, so it knows every revision and when each lease ended.
//! 2. Each kind of client has a file, and checks its answers against the ledger.

mod compactions;
mod expiring_keys;
mod lease_rules;
mod leases;
mod ledger;
mod locks;
mod session;
mod times;
mod transactions;
mod txn_model;
mod watches;

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use tokio::task::{spawn_local, JoinHandle};
use tokio::time::{sleep, timeout};

use self::locks::Locks;
use self::session::Session;
use self::transactions::Transactions;
use crate::cluster::Cluster;
use crate::events::fail;
use crate::random::Random;
use crate::scenario::{Scenario, Service};

/// After the last fault, for clients to end and leases to expire, besides the TTL.
const END_MS_MAX: u64 = 90_000;
/// Time for the cluster to settle before the last question.
const CALM: Duration = Duration::from_secs(3);
const POLL_MS: u64 = 100;

pub struct Services {
    session: Rc<Session>,
    transactions: Rc<Transactions>,
    random: Random,
    clients: Vec<JoinHandle<()>>,
}

impl Services {
    /// The clients take the services of the scenario in turn.
    pub fn start(cluster: Rc<Cluster>, scenario: &Scenario, seed: u64, count: u64) -> Self {
        let session = Rc::new(Session::new(cluster, scenario.clone()));
        let transactions = Rc::new(Transactions::new(session.clone()));
        let locks = Rc::new(Locks::new(session.clone()));
        let start = |(number, service): (u64, &Service)| {
            let (session, service) = (session.clone(), *service);
            let (transactions, locks) = (transactions.clone(), locks.clone());
            let mut random = Random::new(seed ^ number << 32, "service");
            spawn_local(async move {
                while !session.is_stopped() {
                    session.pause(&mut random, session.scenario.client_pause_ms).await;
                    match service {
                        Service::Transactions => transactions.send(&mut random).await,
                        Service::Watches => watches::follow(&session, &mut random).await,
                        Service::Leases => leases::hold(&session, number, &mut random).await,
                        Service::ExpiringKeys => expiring_keys::visit(&session, &mut random).await,
                        Service::Locks => locks.contend(&mut random).await,
                        Service::Compactions => compactions::compact(&session, &mut random).await,
                        Service::Times => times::look_up(&session, false, &mut random).await,
                    }
                }
            })
        };
        let clients = (0..count).zip(scenario.services.iter().cycle()).map(start).collect();
        Self { session, transactions, random: Random::new(seed, "end"), clients }
    }

    /// Ends the clients after their current operation, and waits until all leases have expired. Returns a summary.
    pub async fn finish(mut self) -> String {
        let session = &self.session;
        session.stop();
        let limit = session.span(END_MS_MAX) + Duration::from_secs(session.scenario.ttl_seconds[1]);
        if timeout(limit, join_all(self.clients)).await.is_err() {
            fail(&format!("a client still waits {limit:?} after the last fault"));
        }
        let expired = async {
            while session.ledger().has_leases() {
                sleep(session.span(POLL_MS)).await;
            }
        };
        if timeout(limit, expired).await.is_err() {
            fail(&format!("a lease that nobody renews still exists after {limit:?}"));
        }
        if session.scenario.services.contains(&Service::Times) {
            sleep(CALM).await;
            times::look_up(session, true, &mut self.random).await;
        }
        self.transactions.check_revisions();
        session.summary()
    }
}
