//! Ends the process when a thread of consensus or storage panics.
//!
//! Unlike an actor, such a thread cannot be restarted: it may have changed half of a state that others share. It does not unwind,
//! so it keeps its locks and completes nothing until the process has exited.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write;
use std::{panic, thread};

use vaultdb_kv::vital_thread;

use crate::failure::Failure;
use crate::stderr_queue::{self, QueuedStderr};

pub fn exit_on_fatal_panics() {
    let report_only = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !vital_thread::is_current() {
            return report_only(panic);
        }
        let thread = thread::current();
        let name = thread.name().unwrap_or_default();
        // The default hook writes to stderr directly, so a reader that has stalled would keep the process alive.
        let code = Failure::Fatal(format!("the thread {name} {panic}").replace('\n', " ")).report();
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            let _ = QueuedStderr.write_all(backtrace.to_string().as_bytes());
        }
        stderr_queue::drain();
        signal_hook::low_level::exit(code);
    }));
}
