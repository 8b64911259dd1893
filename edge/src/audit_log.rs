//! The audit log: a JSON line for each request that was refused, each administrative one and, if wanted, each write.
//!
//! Invariants: it has names, but never values, tokens or secrets. It never delays a request: lines that cannot be written are
//! counted and left out.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::unix_ms;

use super::audit_file::AuditFile;

/// Of the lines in the normal log.
const TARGET: &str = "vaultdb::audit";
/// Lines that wait for the disk.
const QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Time between two reports of what is missing.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Lines about requests without an effect in that time: at most 50 MB a day, whatever a client sends.
const FAILED_BYTES_MAX: usize = 32 * 1024;
/// The texts of all kinds of tokens begin with this, and clients' tokens have this length at least.
const TOKEN_PREFIX: &str = "vdb";
const TOKEN_BYTES_MIN: usize = 47;

#[derive(Debug)]
pub struct AuditLog {
    node: String,
    has_writes: bool,
    queue: Sender<String>,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    queued_bytes: AtomicUsize,
    /// Since the last report.
    failed_bytes: AtomicUsize,
    /// Failed requests without a line, since the last report.
    left_out: AtomicU64,
    /// Lines since the process started that were not written.
    lost: AtomicU64,
}

#[derive(Debug, Serialize)]
pub struct AuditEntry {
    pub who: Option<String>,
    pub client: Option<SocketAddr>,
    pub method: &'static str,
    pub route: &'static str,
    /// Of the keys, members or tokens that the request is about.
    pub names: Vec<String>,
    /// `None` if the client has gone before the answer.
    pub status: Option<u16>,
}

#[derive(Serialize)]
struct Line<'a> {
    time_ms: u64,
    node: &'a str,
    #[serde(flatten)]
    entry: AuditEntry,
}

/// A name that a client has sent, as the log may have it.
pub fn audit_name(name: &[u8]) -> String {
    // Somebody may send a token instead of its name.
    if name.starts_with(TOKEN_PREFIX.as_bytes()) && name.len() >= TOKEN_BYTES_MIN {
        return format!("{TOKEN_PREFIX}…");
    }
    // Only an invalid name is longer.
    String::from_utf8_lossy(&name[..name.len().min(KEY_BYTES_MAX)]).into_owned()
}

impl AuditLog {
    /// Without a file, the lines go to the normal log.
    ///
    /// # Errors
    /// If the file cannot be opened, or no thread can be started.
    pub fn start(node: &str, file: Option<&Path>, has_writes: bool) -> io::Result<Self> {
        Self::with_interval(node, file, has_writes, REPORT_INTERVAL)
    }

    fn with_interval(
        node: &str,
        file: Option<&Path>,
        has_writes: bool,
        interval: Duration,
    ) -> io::Result<Self> {
        let file = file.map(AuditFile::open).transpose()?;
        let counters = Arc::new(Counters::default());
        let (queue, lines) = mpsc::channel();
        let writer =
            Writer { node: node.to_owned(), file, counters: counters.clone(), lost: 0, failure: None };
        thread::Builder::new().name("audit-log".into()).spawn(move || writer.run(&lines, interval))?;
        Ok(Self { node: node.to_owned(), has_writes, queue, counters })
    }

    /// Whether writes of keys are recorded.
    pub fn has_writes(&self) -> bool {
        self.has_writes
    }

    pub fn lost(&self) -> u64 {
        self.counters.lost.load(Relaxed)
    }

    /// Records a request that was refused, or whose kind `is_wanted`. `status` is that of HTTP. Without one, only a request
    /// whose sender `is_admitted` may have had an effect.
    pub fn record(
        &self,
        status: Option<u16>,
        is_wanted: bool,
        is_admitted: bool,
        entry: impl FnOnce() -> AuditEntry,
    ) {
        if is_wanted || matches!(status, Some(401 | 403 | 421)) {
            self.add(
                status.map_or(!is_admitted, |status| status >= 400 && !matches!(status, 500 | 504)),
                entry,
            );
        }
    }

    fn add(&self, has_failed: bool, entry: impl FnOnce() -> AuditEntry) {
        let Counters { queued_bytes, failed_bytes, left_out, lost } = &*self.counters;
        if has_failed && failed_bytes.load(Relaxed) >= FAILED_BYTES_MAX {
            left_out.fetch_add(1, Relaxed);
            return;
        }
        let line = Line { time_ms: unix_ms(), node: &self.node, entry: entry() };
        let line = serde_json::to_string(&line).expect("plain data always serializes");
        let bytes = line.len();
        if has_failed {
            failed_bytes.fetch_add(bytes, Relaxed);
        }
        let queued = queued_bytes.fetch_add(bytes, Relaxed);
        if queued + bytes > QUEUE_BYTES_MAX || self.queue.send(line).is_err() {
            queued_bytes.fetch_sub(bytes, Relaxed);
            lost.fetch_add(1, Relaxed);
        }
    }
}

/// Works on a thread of its own, which may wait for the disk.
struct Writer {
    node: String,
    file: Option<AuditFile>,
    counters: Arc<Counters>,
    /// Lost lines that were reported.
    lost: u64,
    failure: Option<io::Error>,
}

impl Writer {
    /// Ends with the [`AuditLog`].
    fn run(mut self, lines: &Receiver<String>, interval: Duration) {
        let mut next_report = Instant::now() + interval;
        loop {
            match lines.recv_timeout(next_report.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    self.write(&line);
                    self.counters.queued_bytes.fetch_sub(line.len(), Relaxed);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.report(),
            }
            if Instant::now() >= next_report {
                self.report();
                next_report = Instant::now() + interval;
            }
        }
    }

    fn write(&mut self, line: &str) {
        let Some(file) = &mut self.file else {
            log::info!(target: TARGET, "{line}");
            return;
        };
        if let Err(error) = file.append(line) {
            self.failure = Some(error);
            self.counters.lost.fetch_add(1, Relaxed);
        }
    }

    /// Says in both logs what is missing in this one.
    fn report(&mut self) {
        self.counters.failed_bytes.store(0, Relaxed);
        let left_out = self.counters.left_out.swap(0, Relaxed);
        let all_lost = self.counters.lost.load(Relaxed);
        let lost = all_lost - std::mem::replace(&mut self.lost, all_lost);
        if lost > 0 {
            let reason = self.failure.take().map_or("the disk is too slow".into(), |error| error.to_string());
            log::error!("the audit log lost {lost} lines: {reason}");
        }
        if left_out + lost > 0 {
            let missing = serde_json::json!({
                "time_ms": unix_ms(), "node": self.node, "failed_requests_left_out": left_out, "lines_lost": lost
            });
            self.write(&missing.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Read;

    use rustix::fs::{mkfifoat, Mode, CWD};
    use serde_json::Value;

    use super::*;

    /// Reports what is missing only when it ends.
    fn start(file: &Path) -> AuditLog {
        AuditLog::with_interval("node0", Some(file), false, Duration::from_secs(3_600)).expect("a file")
    }

    fn add(log: &AuditLog, names: Vec<String>, has_failed: bool) {
        let entry =
            || AuditEntry { who: None, client: None, method: "GET", route: "/", names, status: Some(200) };
        log.add(has_failed, entry);
    }

    /// The number of requests in the text, and the given number in the line about missing ones.
    fn count(text: &str, missing: &str) -> (u64, u64) {
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let requests = lines.iter().filter(|line| line["status"].is_u64()).count();
        (requests as u64, lines.iter().filter_map(|line| line[missing].as_u64()).sum())
    }

    fn wait_until(what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !condition() {
            assert!(Instant::now() < deadline, "timed out: {what}");
            thread::yield_now();
        }
    }

    #[test]
    fn failed_requests_are_limited_and_counted() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("audit.log");
        let log = start(&path);
        for _ in 0..10_000 {
            add(&log, Vec::new(), true);
        }
        add(&log, vec!["important".into()], false);
        let writer = Arc::downgrade(&log.counters);
        drop(log);
        wait_until("the writer has ended", || writer.strong_count() == 0);
        let text = fs::read_to_string(&path).expect("readable");
        assert!(text.len() < FAILED_BYTES_MAX + 1_000, "{} bytes", text.len());
        assert!(text.contains("important"), "others are not limited");
        let (requests, left_out) = count(&text, "failed_requests_left_out");
        assert_eq!(requests + left_out, 10_001);
    }

    /// The reader of a pipe takes the place of a disk that hangs.
    #[test]
    fn a_disk_that_hangs_delays_nobody() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pipe");
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).expect("a pipe");
        let reader = thread::spawn({
            let path = path.clone();
            move || File::open(path)
        });
        let log = start(&path);
        let mut disk = reader.join().expect("no panic").expect("readable");
        for _ in 0..100 {
            add(&log, vec!["n".repeat(QUEUE_BYTES_MAX / 50)], false);
        }
        assert!(log.lost() > 0);
        drop(log);
        let mut text = String::new();
        disk.read_to_string(&mut text).expect("readable");
        let (written, lost) = count(&text, "lines_lost");
        assert_eq!(written + lost, 100);
    }

    #[test]
    fn lines_that_a_full_disk_refuses_are_counted() {
        let log = start(Path::new("/dev/full"));
        add(&log, Vec::new(), false);
        wait_until("the line is counted as lost", || log.lost() > 0);
        assert_eq!(log.lost(), 1);
    }
}
