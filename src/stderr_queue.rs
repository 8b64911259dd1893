//! Writes a node's lines to stderr on a thread of its own. A reader that stalls, such as a full pipe or a paused terminal, costs
//! lines but never stops the thread that logs.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Further lines are dropped and counted.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// Longest wait for the reader of stderr.
const WAIT_MAX: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { is_started: false, lines: VecDeque::new(), bytes: 0, dropped: 0 });
static CHANGED: Condvar = Condvar::new();

struct Queue {
    is_started: bool,
    lines: VecDeque<Vec<u8>>,
    /// With those of the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl Queue {
    fn push(&mut self, line: Vec<u8>) {
        self.bytes += line.len();
        self.lines.push_back(line);
    }
}

/// Takes a whole line with each write. Until [`start`] is called, it writes directly.
pub struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = QUEUE.lock();
        if !queue.is_started {
            return io::stderr().write(line);
        }
        // Lines are dropped until the queue is empty, so that the count stands where they are missing.
        if queue.dropped > 0 || queue.bytes >= QUEUE_BYTES_MAX {
            queue.dropped += 1;
        } else {
            queue.push(line.to_vec());
            CHANGED.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// # Errors
/// If no thread can be started.
pub fn start() -> io::Result<()> {
    std::thread::Builder::new().name("stderr".into()).spawn(|| loop {
        write_next();
    })?;
    QUEUE.lock().is_started = true;
    Ok(())
}

fn write_next() {
    let mut queue = QUEUE.lock();
    let Some(line) = queue.lines.pop_front() else { return CHANGED.wait(&mut queue) };
    drop(queue);
    // Without a reader, there is nobody to tell.
    let _ = io::stderr().write_all(&line);
    let mut queue = QUEUE.lock();
    queue.bytes -= line.len();
    if queue.lines.is_empty() && queue.dropped > 0 {
        let dropped = std::mem::take(&mut queue.dropped);
        queue.push(format!("vaultdb: {dropped} log lines were dropped: stderr is read too slowly\n").into());
    }
    CHANGED.notify_all();
}

/// For a thread that may wait, and would otherwise fill the queue.
pub fn wait_for_room() {
    CHANGED.wait_while_for(&mut QUEUE.lock(), |queue| queue.bytes > QUEUE_BYTES_MAX / 2, WAIT_MAX);
}

/// Waits until all lines are written, but not for a reader that has stalled.
pub fn drain() {
    CHANGED.wait_while_for(&mut QUEUE.lock(), |queue| queue.bytes > 0, WAIT_MAX);
}
