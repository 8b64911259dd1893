//! Writes every object once, and keeps what an API server knows of them.

use std::cell::RefCell;
use std::path::Path;

use etcd_client::{Client, PutOptions, TxnOp};
use futures_util::future::try_join_all;
use serde_json::json;
use vaultdb_bench::Stats;

use super::kinds::{EVENTS, KINDS};
use super::objects::Objects;
use crate::connection::{open_window, write};

/// etcd accepts 1.5 MiB, and 128 operations.
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_PUTS_MAX: usize = 100;
/// An API server attaches this many Events to one lease.
const EVENTS_PER_LEASE: usize = 1_000;
const EVENT_TTL_SECONDS: i64 = 2 * 3_600;

pub struct Stored {
    /// The last known `mod_revision`, by kind and number.
    pub revisions: Vec<Vec<i64>>,
    leases: Vec<i64>,
}

impl Stored {
    pub fn read(file: &Path) -> Result<Self, String> {
        let text = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        let (revisions, leases) =
            serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(Self { revisions, leases })
    }

    pub fn write(&self, file: &Path) -> Result<(), String> {
        let text = json!([self.revisions, self.leases]).to_string();
        std::fs::write(file, text).map_err(|error| format!("{}: {error}", file.display()))
    }

    pub fn put(&self, kind: usize, number: usize, value: Vec<u8>) -> TxnOp {
        let lease =
            (kind == EVENTS).then(|| PutOptions::new().with_lease(self.leases[number / EVENTS_PER_LEASE]));
        TxnOp::put(KINDS[kind].key(number), value, lease)
    }
}

/// Returns the bytes of all values, too. Their stamp is 0.
pub async fn create(objects: &Objects, clients: &[Client]) -> Result<(Stored, usize), String> {
    let mut stored = Stored { revisions: Vec::new(), leases: Vec::new() };
    for _ in 0..KINDS[EVENTS].count(objects.nodes).div_ceil(EVENTS_PER_LEASE) {
        let granted = clients[0].lease_client().grant(EVENT_TTL_SECONDS, None).await;
        stored.leases.push(granted.map_err(|error| error.to_string())?.id());
    }
    let stats = RefCell::new(Stats::new(open_window()));
    for (kind, of_kind) in KINDS.iter().enumerate() {
        let numbers = Vec::from_iter(0..of_kind.count(objects.nodes));
        let batches =
            Vec::from_iter(numbers.chunks((BATCH_BYTES_MAX / of_kind.value_bytes).min(BATCH_PUTS_MAX)));
        let mut revisions = Vec::new();
        for round in batches.chunks(clients.len()) {
            let writes = round.iter().zip(clients).map(async |(batch, client)| {
                let puts = || {
                    batch
                        .iter()
                        .map(|number| stored.put(kind, *number, objects.value(kind, *number, 0)))
                        .collect()
                };
                write(&mut client.kv_client(), puts, &stats).await.map(|revision| vec![revision; batch.len()])
            });
            revisions.extend(try_join_all(writes).await?.concat());
        }
        stored.revisions.push(revisions);
    }
    Ok((stored, KINDS.iter().map(|kind| kind.count(objects.nodes) * kind.value_bytes).sum()))
}
