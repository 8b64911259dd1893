//! Named places in the code at which a test can crash the process, block it, plant a bug, or change a value.
//!
//! `VAULT_FAILPOINT=name:N` enables one of them. Without debug assertions all functions compile to nothing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::OnceLock;
use std::time::Duration;

struct Failpoint {
    name: String,
    /// Visits until it triggers, or a value. It never triggers with 0.
    count: AtomicU64,
}

#[inline(always)]
fn find(name: &str) -> Option<&'static Failpoint> {
    if cfg!(debug_assertions) {
        find_enabled(name)
    } else {
        None
    }
}

fn find_enabled(name: &str) -> Option<&'static Failpoint> {
    static ENABLED: OnceLock<Option<Failpoint>> = OnceLock::new();
    let enabled = ENABLED.get_or_init(|| {
        let text = std::env::var("VAULT_FAILPOINT").ok()?;
        let (name, count) = text.split_once(':')?;
        Some(Failpoint { name: name.to_owned(), count: AtomicU64::new(count.parse().ok()?) })
    });
    enabled.as_ref().filter(|failpoint| failpoint.name == name)
}

#[inline(always)]
fn triggers(name: &str) -> bool {
    find(name).is_some_and(|failpoint| failpoint.count.fetch_sub(1, Ordering::Relaxed) == 1)
}

/// Aborts the process at the N-th visit. Like `kill -9`, this flushes nothing.
#[inline(always)]
pub fn reach(name: &str) {
    if triggers(name) {
        std::process::abort();
    }
}

/// Panics at the N-th visit, like a violated invariant.
#[inline(always)]
pub fn panic(name: &str) {
    assert!(!triggers(name), "the failpoint {name} was reached");
}

/// Blocks the thread forever at the N-th visit, like a disk that hangs.
#[inline(always)]
pub fn stall(name: &str) {
    if triggers(name) {
        loop {
            std::thread::park();
        }
    }
}

/// Blocks the thread for N milliseconds, like a slow disk.
#[inline(always)]
pub fn delay(name: &str) {
    if let Some(failpoint) = find(name) {
        std::thread::sleep(Duration::from_millis(failpoint.count.load(Ordering::Relaxed)));
    }
}

/// N, or the normal value.
#[inline(always)]
pub fn value_or(name: &str, normal: u64) -> u64 {
    find(name).map_or(normal, |failpoint| failpoint.count.load(Ordering::Relaxed))
}

/// Whether a bug is planted here.
#[inline(always)]
pub fn is_on(name: &str) -> bool {
    find(name).is_some()
}
