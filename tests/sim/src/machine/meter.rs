//! Counts the work of all simulated threads but the first, which has the clients. The scheduler's own work is left out, too.
//!
//! Under callgrind, instructions are counted in the same intervals. Elsewhere, the requests to it do nothing.

use std::ffi::CString;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The numbers of callgrind's client requests.
const TOGGLE_COLLECT: usize = 0x4354_0002;
const DUMP_STATS_AT: usize = 0x4354_0003;
const START_INSTRUMENTATION: usize = 0x4354_0004;

static IS_MEASURING: AtomicBool = AtomicBool::new(false);
static IS_COUNTING: AtomicBool = AtomicBool::new(false);

pub static ALLOCATIONS: Counter = Counter::new("allocations");
pub static ALLOCATED_BYTES: Counter = Counter::new("allocated bytes");
pub static DISK_BYTES: Counter = Counter::new("bytes to disk");
pub static SYSTEM_CALLS: Counter = Counter::new("system calls");
pub static THREAD_SWITCHES: Counter = Counter::new("thread switches");

pub struct Counter {
    name: &'static str,
    count: AtomicU64,
}

impl Counter {
    const fn new(name: &'static str) -> Self {
        Self { name, count: AtomicU64::new(0) }
    }

    pub fn add(&self, count: usize) {
        if IS_COUNTING.load(Relaxed) {
            self.count.fetch_add(count as u64, Relaxed);
        }
    }
}

/// Runs `work` on the first thread, and returns each count by its name. Callgrind writes a profile with this title.
pub async fn measure(title: &str, work: impl std::future::Future<Output = ()>) -> Vec<(&'static str, u64)> {
    let title = CString::new(title).expect("a title has no zero byte");
    ask_callgrind(START_INSTRUMENTATION, 0);
    IS_MEASURING.store(true, Relaxed);
    work.await;
    IS_MEASURING.store(false, Relaxed);
    ask_callgrind(DUMP_STATS_AT, title.as_ptr() as usize);
    let counters = [&ALLOCATIONS, &ALLOCATED_BYTES, &DISK_BYTES, &SYSTEM_CALLS, &THREAD_SWITCHES];
    counters.iter().map(|counter| (counter.name, counter.count.swap(0, Relaxed))).collect()
}

/// Called around each switch of threads.
pub(super) fn set_counting(is_wanted: bool) {
    let is_counting = is_wanted && IS_MEASURING.load(Relaxed);
    if IS_COUNTING.swap(is_counting, Relaxed) != is_counting {
        ask_callgrind(TOGGLE_COLLECT, 0);
    }
}

fn ask_callgrind(request: usize, argument: usize) {
    let words = [request, argument, 0, 0, 0, 0];
    // SAFETY: valgrind recognizes this sequence and reads `words`. On a processor, the rotations add up to two full turns.
    unsafe {
        std::arch::asm!("rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") words.as_ptr(), inout("rdx") 0_usize => _, options(nostack));
    }
}
