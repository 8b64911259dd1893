//! A machine on which a seed decides everything: which thread runs, how time passes, what is random.
//!
//! The program under test runs unchanged, with all its threads. This module defines the functions of libc for time, randomness,
//! threads and waiting, which replace those of libc when the program is linked. One thread runs at a time, and time passes only
//! when none can run. Needs Linux on x86-64 with glibc.
#![allow(unsafe_code, unsafe_op_in_unsafe_fn)]

pub mod addresses;
mod calls;
mod context;
mod current;
mod io;
mod kernel;
mod locks;
mod memory;
pub mod meter;
mod scheduler;
mod threads;

use current::{act_for, block, is_simulated, scheduler};
use scheduler::{Scheduler, State};

pub use current::process;
pub use kernel::exit;
pub use scheduler::{unix_ms_at, ProcessId};

use crate::random::Random;

#[global_allocator]
static MEMORY: memory::Memory = memory::Memory::new();

/// Starts the simulation. The calling thread belongs to the simulator itself. `preempt_one_in`: how often reading the clock lets
/// another thread run; 0: never.
pub fn start(seed: u64, preempt_one_in: u64) {
    allow_open_files();
    let random = Random::new(seed, "scheduler");
    let scheduler = Scheduler::new(random, Random::new(seed, "program"), preempt_one_in);
    // SAFETY: asks for the caller's own handle.
    current::start(scheduler, unsafe { libc::pthread_self() });
}

/// The descriptors of a killed process stay open.
fn allow_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls only use `limit`.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: limit.rlim_max, ..limit });
        }
    }
}

/// Nanoseconds since the start, by the true clock.
pub fn now_ns() -> u64 {
    scheduler().now_ns()
}

/// `drift_ppm`: how much faster than the true clock the clock of the process runs.
pub fn create_process(drift_ppm: i64) -> ProcessId {
    scheduler().create_process(drift_ppm)
}

/// Sets the wall clock of a process this far ahead of the correct time.
pub fn set_wall_error(process: ProcessId, ahead_ms: i64) {
    scheduler().set_wall_error(process, ahead_ms * 1_000_000);
}

/// Starts the first thread of a process. All threads that it starts belong to the process, too.
pub fn run_in(process: ProcessId, main: impl FnOnce() + Send + 'static) {
    // Not joined: it ends with its process.
    act_for(process, || {
        drop(std::thread::Builder::new().name("main".into()).spawn(main).expect("a thread can be started"));
    });
}

/// Runs all threads until every one waits. Otherwise a thread could stop while it holds a lock that all simulated processes share,
/// such as those in the lock implementation itself.
fn wait_for_quiet() {
    block(State::Quiet);
}

/// Stops all threads of a process where they wait, like `kill -9`. Their memory is not freed.
pub fn kill(process: ProcessId) {
    wait_for_quiet();
    scheduler().kill(process);
}

/// Stops or continues all threads of a process, like SIGSTOP and SIGCONT.
pub fn pause(process: ProcessId, paused: bool) {
    wait_for_quiet();
    scheduler().pause(process, paused);
}

/// Adds an event to the hash.
pub fn note(text: &str) {
    if is_simulated() {
        scheduler().note_text(text);
    }
}

/// A hash of all events and thread switches so far, to compare runs.
pub fn event_hash() -> u64 {
    scheduler().event_hash()
}

/// Sets an environment variable. Call it before the simulation begins.
pub fn set_variable(name: &str, value: &str) {
    // SAFETY: The process has no other thread yet, so nothing reads the environment meanwhile.
    unsafe { std::env::set_var(name, value) }
}
