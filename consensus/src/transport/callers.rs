//! Remembers where the nodes listen that have called this one from outside its cluster, so that it can ask them why.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vaultdb_kv::member::check_address;

/// A node that needs this one calls at least once a second.
const KEPT: Duration = Duration::from_secs(5);
const CALLERS_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct Callers {
    last_calls: Mutex<BTreeMap<String, Instant>>,
    /// Is notified when a node begins to call.
    pub news: Notify,
}

impl Callers {
    pub fn record(&self, raft_addr: Option<&str>) {
        let Some(address) = raft_addr.filter(|address| check_address(address).is_ok()) else { return };
        let mut calls = self.last_calls.lock();
        calls.retain(|_, last| last.elapsed() < KEPT);
        let has_room = calls.len() < CALLERS_MAX || calls.contains_key(address);
        if has_room && calls.insert(address.to_owned(), Instant::now()).is_none() {
            self.news.notify_one();
        }
    }

    pub fn recent(&self) -> Vec<String> {
        let calls = self.last_calls.lock();
        calls.iter().filter(|(_, last)| last.elapsed() < KEPT).map(|(address, _)| address.clone()).collect()
    }
}
