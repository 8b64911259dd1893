//! What is known of one request: its keys, its size, and its time by phase.

use std::time::Duration;

use vaultdb_kv::KeySet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Receiving,
    Queue,
    Fsync,
    Followers,
    Leader,
    Applying,
    Reading,
    Sending,
}

impl Phase {
    /// In the order of the variants.
    pub const NAMES: [&str; 8] =
        ["receiving", "queue", "fsync", "followers", "leader", "applying", "reading", "sending"];
}

/// Microseconds by [`Phase`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Spent(pub [u64; Phase::NAMES.len()]);

impl Spent {
    pub fn add(&mut self, phase: Phase, took: Duration) {
        self.0[phase as usize] += took.as_micros() as u64;
    }

    pub fn merge(&mut self, other: Spent) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own += other);
    }

    pub fn total(&self) -> Duration {
        Duration::from_micros(self.0.iter().sum())
    }
}

#[derive(Debug, Default)]
pub struct Trace {
    pub spent: Spent,
    /// The first keys that it names.
    pub keys: Option<KeySet>,
    pub received_bytes: usize,
}
