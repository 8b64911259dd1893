//! Marks the threads whose panic must end the process, because they may have changed half of a state that others share.

use std::cell::Cell;
use std::io;
use std::thread::{Builder, JoinHandle};

thread_local! {
    static IS_VITAL: Cell<bool> = const { Cell::new(false) };
}

pub fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.into()).spawn(|| {
        mark_current();
        run();
    })
}

/// For a thread that a library starts.
pub fn mark_current() {
    IS_VITAL.set(true);
}

pub fn is_current() -> bool {
    IS_VITAL.get()
}
