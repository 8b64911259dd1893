//! Writes many keys under a prefix, each once. By default, the values are random bytes, which no store can compress.

use std::cell::{Cell, RefCell};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::time::{Duration, Instant};

use etcd_client::{KvClient, TxnOp};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::{json, Value};
use tokio::task::JoinSet;
use vaultdb_bench::{cpu_time, digits, Plan, Report, Stats};

use crate::connection::{connect_all, open_window, write};

/// A transaction takes no further value once it has this many bytes. etcd accepts 1.5 MiB.
const TRANSACTION_BYTES: u64 = 512 * 1024;
/// Keys have 16 digits.
const KEY_NUMBERS: u128 = 10_u128.pow(16);
/// The golden ratio of `KEY_NUMBERS`, and coprime to it, so that different numbers give different keys.
const SCATTER_FACTOR: u128 = 6_180_339_887_498_949;

pub struct Fill {
    pub prefix: String,
    pub numbers: Range<u64>,
    pub value_bytes: RangeInclusive<u64>,
    pub pairs: usize,
    pub scatter: bool,
    pub is_compressible: bool,
    /// Ends the run even if keys remain.
    pub duration: Option<Duration>,
}

struct Run {
    fill: Fill,
    begin: Instant,
    next: Cell<u64>,
    bytes: Cell<u64>,
    revision: Cell<i64>,
    stats: RefCell<Stats>,
}

/// The report also has `written_keys`, `written_bytes` of keys and values, and the last `revision`.
pub async fn measure(plan: &Plan, channels: usize, fill: Fill) -> Result<Value, String> {
    let (clients, window, cpu_before) = (connect_all(plan, channels).await?, open_window(), cpu_time());
    let run = Rc::new(Run {
        next: Cell::new(fill.numbers.start),
        fill,
        begin: window.begin,
        bytes: Cell::new(0),
        revision: Cell::new(0),
        stats: RefCell::new(Stats::new(window)),
    });
    let mut seeds = Xoshiro256PlusPlus::seed_from_u64(plan.keys.seed);
    let mut tasks = JoinSet::new();
    for client in clients.iter().cycle().take(plan.connections[0]) {
        let rng = Xoshiro256PlusPlus::seed_from_u64(seeds.next_u64() ^ run.fill.numbers.start);
        tasks.spawn_local(Rc::clone(&run).write_keys(client.clone(), rng));
    }
    while let Some(result) = tasks.join_next().await {
        result.map_err(|error| error.to_string())??;
    }
    let plan = Plan { duration: run.begin.elapsed(), ..plan.clone() };
    let cpu = cpu_time().saturating_sub(cpu_before);
    let mut report = json!(Report::new(&plan, plan.connections[0], &run.stats.borrow(), 0, cpu));
    let keys = run.next.get() - run.fill.numbers.start;
    report["pairs_per_s"] = json!(keys as f64 / plan.duration.as_secs_f64());
    report["written_keys"] = json!(keys);
    report["written_bytes"] = json!(run.bytes.get());
    report["revision"] = json!(run.revision.get());
    Ok(report)
}

impl Run {
    async fn write_keys(
        self: Rc<Self>,
        mut client: KvClient,
        mut rng: Xoshiro256PlusPlus,
    ) -> Result<(), String> {
        while self.next.get() < self.fill.numbers.end
            && self.fill.duration.is_none_or(|duration| self.begin.elapsed() < duration)
        {
            let keys = self.take_keys();
            let mut put =
                |(key, bytes): &(Vec<u8>, u64)| TxnOp::put(key.clone(), self.value(*bytes, &mut rng), None);
            let revision = write(&mut client, || keys.iter().map(&mut put).collect(), &self.stats).await?;
            self.revision.set(self.revision.get().max(revision));
        }
        Ok(())
    }

    fn value(&self, bytes: u64, rng: &mut Xoshiro256PlusPlus) -> Vec<u8> {
        if self.fill.is_compressible {
            return half_compressible(bytes as usize, rng);
        }
        let mut value = vec![0; bytes as usize];
        rng.fill_bytes(&mut value);
        value
    }

    /// The keys of the next transaction, with the sizes of their values.
    fn take_keys(&self) -> Vec<(Vec<u8>, u64)> {
        let Fill { prefix, numbers, value_bytes, pairs, scatter, .. } = &self.fill;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < *pairs && bytes < TRANSACTION_BYTES && self.next.get() < numbers.end {
            let number = self.next.replace(self.next.get() + 1);
            let place =
                if *scatter { (u128::from(number) * SCATTER_FACTOR % KEY_NUMBERS) as u64 } else { number };
            let key = [prefix.as_bytes(), &digits(place)].concat();
            let size = Xoshiro256PlusPlus::seed_from_u64(number).random_range(value_bytes.clone());
            bytes += key.len() as u64 + size;
            keys.push((key, size));
        }
        self.bytes.set(self.bytes.get() + bytes);
        keys
    }
}

/// Returns random pieces, each of which occurs twice. The value has nothing in common with any other.
fn half_compressible(bytes: usize, rng: &mut Xoshiro256PlusPlus) -> Vec<u8> {
    let mut piece = [0; 32];
    let mut value = Vec::with_capacity(bytes + 2 * piece.len());
    while value.len() < bytes {
        rng.fill_bytes(&mut piece);
        value.extend_from_slice(&piece);
        value.extend_from_slice(&piece);
    }
    value.truncate(bytes);
    value
}
