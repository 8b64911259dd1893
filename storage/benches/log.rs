//! Measures the rate and the stalls of the Raft log, on the disk of the build directory.
//!
//! `make bench NAME=log`; more rounds with `ARGS=ROUNDS`.

#![allow(clippy::unwrap_used)]

use std::io;
use std::sync::mpsc::{channel, Receiver, Sender};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vaultdb_storage::log::{LogStore, Payload};
use vaultdb_storage::{DiskLog, LogId, LogOptions};

/// A 16-byte key and a 100-byte value with their encoding.
const PAYLOAD_BYTES: usize = 130;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(800);
/// Appends before the measurement.
const WARM_UP: u64 = 50;
/// Written in the search for stalls: several times the size of a file.
const LONG_RUN_BYTES: u64 = 200 << 20;
/// Entries kept by a purge.
const KEPT: u64 = 100_000;

#[derive(Debug, Clone)]
struct Value(Bytes);

impl Payload for Value {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(Self(Bytes::copy_from_slice(bytes)))
    }

    fn weight(&self) -> usize {
        self.0.len() + 64
    }
}

#[derive(Clone, Copy)]
struct Shape {
    entries: u64,
    in_flight: usize,
}

#[derive(Default)]
struct Measured {
    /// Appends per second, for each round.
    rates: Vec<f64>,
    /// From the call to the callback, in microseconds.
    latencies_us: Vec<f64>,
}

/// Keeps a fixed number of appends in flight.
struct Driver<'a> {
    log: &'a dyn LogStore<Value>,
    shape: Shape,
    payload: Value,
    next: u64,
    answers: (Sender<Duration>, Receiver<Duration>),
    waiting: usize,
    longest_call: Duration,
}

impl<'a> Driver<'a> {
    fn new(log: &'a dyn LogStore<Value>, shape: Shape) -> Self {
        let payload = Value(Bytes::from(vec![0x5a; PAYLOAD_BYTES]));
        Self { log, shape, payload, next: 1, answers: channel(), waiting: 0, longest_call: Duration::ZERO }
    }

    /// Starts an append. If enough are in flight, waits for one and returns its latency.
    fn append(&mut self) -> Option<Duration> {
        let ids = self.next..self.next + self.shape.entries;
        self.next = ids.end;
        let entries = ids.map(|index| (LogId { term: 1, index }, self.payload.clone())).collect();
        let answer = self.answers.0.clone();
        let begun = Instant::now();
        self.log
            .append(
                entries,
                Box::new(move |result| {
                    result.unwrap();
                    answer.send(begun.elapsed()).unwrap();
                }),
            )
            .unwrap();
        self.longest_call = self.longest_call.max(begun.elapsed());
        self.waiting += 1;
        if self.waiting < self.shape.in_flight {
            return None;
        }
        self.waiting -= 1;
        Some(self.answers.1.recv().unwrap())
    }

    fn drain(&mut self) {
        for _ in 0..std::mem::take(&mut self.waiting) {
            self.answers.1.recv().unwrap();
        }
    }
}

fn with_new_log<T>(run: impl FnOnce(&DiskLog<Value>) -> T) -> T {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let log = DiskLog::open(dir.path(), LogOptions::default()).unwrap();
    run(&log)
}

fn measure(shape: Shape, into: &mut Measured) {
    with_new_log(|log| {
        let mut driver = Driver::new(log, shape);
        for _ in 0..WARM_UP {
            driver.append();
        }
        driver.drain();
        let begun = Instant::now();
        let mut appends = 0;
        while begun.elapsed() < ROUND {
            into.latencies_us.extend(driver.append().map(|latency| latency.as_secs_f64() * 1e6));
            appends += 1;
        }
        driver.drain();
        into.rates.push(f64::from(appends) / begun.elapsed().as_secs_f64());
    });
}

/// The longest call of `append`, the highest latency, and the total time.
fn long_run() -> (Duration, Duration, Duration) {
    with_new_log(|log| {
        let mut driver = Driver::new(log, Shape { entries: 64, in_flight: 8 });
        let mut longest = Duration::ZERO;
        let begun = Instant::now();
        while driver.next * PAYLOAD_BYTES as u64 <= LONG_RUN_BYTES {
            longest = longest.max(driver.append().unwrap_or_default());
            if driver.next % KEPT < driver.shape.entries && driver.next > 2 * KEPT {
                log.purge(LogId { term: 1, index: driver.next - KEPT }).unwrap();
            }
        }
        driver.drain();
        (driver.longest_call, longest, begun.elapsed())
    })
}

fn at(values: &mut [f64], quantile: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * quantile) as usize]
}

fn main() {
    let rounds = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(ROUNDS);
    println!("appends of {PAYLOAD_BYTES}-byte entries, medians of {rounds} rounds of {ROUND:?}\n");
    println!("entries  in flight | appends/s |    p50    p99 (us)");
    for entries in [1, 16, 64] {
        for in_flight in [1, 8] {
            let shape = Shape { entries, in_flight };
            let mut measured = Measured::default();
            for _ in 0..rounds {
                measure(shape, &mut measured);
            }
            println!(
                "{entries:>7} {in_flight:>10} | {:>9.0} | {:>6.0} {:>6.0}",
                at(&mut measured.rates, 0.5),
                at(&mut measured.latencies_us, 0.5),
                at(&mut measured.latencies_us, 0.99),
            );
        }
    }
    println!("\n{} MiB in appends of 64 entries, 8 in flight", LONG_RUN_BYTES >> 20);
    let (call, answer, total) = long_run();
    println!("longest call {call:.1?}, longest wait for an answer {answer:.1?}, {total:.1?} in all");
}
