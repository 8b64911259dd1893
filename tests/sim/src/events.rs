//! The events of a run. They are part of its hash and can be printed. The first violation ends the run.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::machine::{self, ProcessId};

/// Exit code after a violation.
pub const VIOLATION: i32 = 1;

/// Processes that may exit by themselves.
static MAY_EXIT: Mutex<Vec<ProcessId>> = Mutex::new(Vec::new());
static IS_PRINTED: AtomicBool = AtomicBool::new(false);
static ARE_LOGS_PRINTED: AtomicBool = AtomicBool::new(false);

/// Prints every event. `logs`: also the log lines of the nodes.
pub fn print(logs: bool) {
    IS_PRINTED.store(true, Relaxed);
    ARE_LOGS_PRINTED.store(logs, Relaxed);
}

/// Records the log lines of all nodes as events.
pub fn record_logs() {
    log::set_logger(&NodeLogger).expect("there is no other logger");
    log::set_max_level(log::LevelFilter::Warn);
}

pub fn record(text: &str) {
    machine::note(text);
    if IS_PRINTED.load(Relaxed) {
        print_line(text);
    }
}

fn print_line(text: &str) {
    let line = writeln!(std::io::stdout(), "{:>11.6} {text}", machine::now_ns() as f64 / 1e9);
    // The reader closed the pipe.
    if line.is_err() {
        machine::exit(VIOLATION);
    }
}

/// From now on the process may exit by itself.
pub fn expect_exit(process: ProcessId) {
    MAY_EXIT.lock().push(process);
}

pub fn is_exit_expected(process: ProcessId) -> bool {
    MAY_EXIT.lock().contains(&process)
}

/// Every panic is a violation.
pub fn check_panics() {
    std::panic::set_hook(Box::new(|info| fail(&format!("process {}: {info}", machine::process()))));
}

/// Ends the run after a violation.
pub fn check(rule: Result<(), String>) {
    if let Err(reason) = rule {
        fail(&reason);
    }
}

pub fn fail(reason: &str) -> ! {
    print_line(&format!("VIOLATION: {reason}"));
    machine::exit(VIOLATION);
}

struct NodeLogger;

impl log::Log for NodeLogger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let text = format!("process {} {}: {}", machine::process(), record.level(), record.args());
        machine::note(&text);
        if ARE_LOGS_PRINTED.load(Relaxed) {
            print_line(&text);
        }
    }

    fn flush(&self) {}
}
