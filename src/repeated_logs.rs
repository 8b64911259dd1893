//! Keeps a lasting condition from filling the log: its line is written when it begins, every 10 s with the number of repetitions,
//! and when it has ended.
//!
//! This wraps the logger, so no caller has to care, and the lines of libraries are covered as well.

use std::collections::hash_map::{Entry, HashMap};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{Level, Log, Metadata, Record};
use parking_lot::Mutex;

/// Between two lines about a condition. It has ended when it was not repeated for this long.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Different lines that are remembered. Further ones are all written.
const CONDITIONS_MAX: usize = 256;
pub const AUDIT: &str = "vaultdb::audit";
/// Each line about an event or a request is news, even if the same happened before.
const EVENTS: [&str; 2] = ["vaultdb_actors::events", AUDIT];

pub struct RepeatedLogs<L> {
    logger: L,
    conditions: Mutex<HashMap<String, Condition>>,
}

#[derive(Debug, Clone)]
struct Condition {
    level: Level,
    target: String,
    text: String,
    begun: Instant,
    last: Instant,
    written: Instant,
    repetitions: u64,
    /// Repetitions since a line was written.
    unwritten: u64,
}

impl Condition {
    fn new(record: &Record<'_>, now: Instant) -> Self {
        Self {
            level: record.level(),
            target: record.target().to_owned(),
            text: record.args().to_string(),
            begun: now,
            last: now,
            written: now,
            repetitions: 0,
            unwritten: 0,
        }
    }

    /// The line to write, if one is due.
    fn repeat(&mut self, now: Instant) -> Option<String> {
        self.last = now;
        self.repetitions += 1;
        self.unwritten += 1;
        let since = now.saturating_duration_since(self.written);
        if since < REPEAT_INTERVAL {
            return None;
        }
        let times = std::mem::take(&mut self.unwritten);
        self.written = now;
        Some(format!("{} ({times} times in {} s)", self.text, since.as_secs()))
    }

    fn has_ended(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) >= REPEAT_INTERVAL
    }

    /// The last line. There is none for what happened once, or for what a node only waited for.
    fn end(&self) -> Option<String> {
        let lasted = self.last.saturating_duration_since(self.begun).as_secs();
        let times = self.repetitions + 1;
        (times > 1 && self.level <= Level::Warn)
            .then(|| format!("ended: {} ({times} times in {lasted} s)", self.text))
    }
}

/// What identifies the condition that a line is about; `None` if it is always written. Lines of libraries may contain numbers that
/// always change, so their place in the source counts.
fn key(record: &Record<'_>) -> Option<String> {
    let target = record.target();
    let is_own = target.starts_with("vaultdb");
    match record.level() {
        _ if EVENTS.contains(&target) => None,
        Level::Error | Level::Warn | Level::Info if is_own => Some(record.args().to_string()),
        Level::Error | Level::Warn => Some(format!("{target}:{}", record.line().unwrap_or_default())),
        Level::Info | Level::Debug | Level::Trace => None,
    }
}

impl<L: Log + 'static> RepeatedLogs<L> {
    /// Makes this the logger of the process.
    ///
    /// # Errors
    /// If there is one already, or no thread can be started.
    pub fn install(logger: L) -> Result<(), Box<dyn std::error::Error>> {
        let logs: &'static Self = Box::leak(Box::new(Self { logger, conditions: Mutex::default() }));
        log::set_logger(logs)?;
        std::thread::Builder::new().name("log-repeats".into()).spawn(move || loop {
            sleep(CHECK_INTERVAL);
            logs.write_ended(Instant::now());
        })?;
        Ok(())
    }
}

impl<L: Log> RepeatedLogs<L> {
    fn log_at(&self, record: &Record<'_>, now: Instant) {
        let Some(key) = key(record).filter(|_| self.logger.enabled(record.metadata())) else {
            return self.logger.log(record);
        };
        let mut conditions = self.conditions.lock();
        let is_full = conditions.len() >= CONDITIONS_MAX;
        let repeated = match conditions.entry(key) {
            Entry::Occupied(mut known) => Some(known.get_mut().repeat(now)),
            Entry::Vacant(_) if is_full => None,
            Entry::Vacant(new) => {
                new.insert(Condition::new(record, now));
                None
            }
        };
        drop(conditions);
        match repeated {
            None => self.logger.log(record),
            Some(None) => {}
            Some(Some(line)) => self.write(record.metadata(), &line),
        }
    }

    fn write_ended(&self, now: Instant) {
        let mut ended = Vec::new();
        self.conditions.lock().retain(|_, condition| {
            let is_over = condition.has_ended(now);
            if is_over {
                ended.push(condition.clone());
            }
            !is_over
        });
        for condition in ended {
            if let Some(line) = condition.end() {
                let metadata = Metadata::builder().level(condition.level).target(&condition.target).build();
                self.write(&metadata, &line);
            }
        }
    }

    fn write(&self, metadata: &Metadata<'_>, line: &str) {
        self.logger.log(&Record::builder().metadata(metadata.clone()).args(format_args!("{line}")).build());
    }
}

impl<L: Log> Log for RepeatedLogs<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.logger.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        self.log_at(record, Instant::now());
    }

    fn flush(&self) {
        self.logger.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the lines.
    #[derive(Default)]
    struct Lines(Mutex<Vec<String>>);

    impl Log for Lines {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            metadata.target() != "off"
        }
        fn log(&self, record: &Record<'_>) {
            if self.enabled(record.metadata()) {
                self.0.lock().push(record.args().to_string());
            }
        }
        fn flush(&self) {}
    }

    struct Logs {
        logs: RepeatedLogs<Lines>,
        start: Instant,
    }

    impl Logs {
        fn new() -> Self {
            let logs = RepeatedLogs { logger: Lines::default(), conditions: Mutex::default() };
            Self { logs, start: Instant::now() }
        }

        fn log(&self, at_ms: u64, level: Level, target: &str, text: &str) {
            let now = self.start + Duration::from_millis(at_ms);
            let metadata = Metadata::builder().level(level).target(target).build();
            let args = format_args!("{text}");
            self.logs.log_at(&Record::builder().metadata(metadata).line(Some(7)).args(args).build(), now);
        }

        fn lines(&self) -> Vec<String> {
            std::mem::take(&mut *self.logs.logger.0.lock())
        }
    }

    #[test]
    fn a_condition_has_a_line_at_its_begin_every_10_s_and_at_its_end() {
        let logs = Logs::new();
        for ms in (0..25_000).step_by(50) {
            logs.log(ms, Level::Warn, "vaultdb_consensus::transport", "no contact with node 2");
            logs.logs.write_ended(logs.start + Duration::from_millis(ms));
        }
        logs.log(25_000, Level::Warn, "vaultdb_consensus::transport", "no contact with node 3");
        logs.logs.write_ended(logs.start + Duration::from_secs(50));
        assert_eq!(
            logs.lines(),
            [
                "no contact with node 2",
                "no contact with node 2 (200 times in 10 s)",
                "no contact with node 2 (200 times in 10 s)",
                "no contact with node 3",
                "ended: no contact with node 2 (500 times in 24 s)",
            ]
        );
        assert!(logs.logs.conditions.lock().is_empty());
    }

    /// Only warnings of libraries are compared by their place in the source.
    #[test]
    fn other_lines_are_all_written() {
        let logs = Logs::new();
        let write = |level, target, texts: [&str; 2]| {
            texts.into_iter().for_each(|text| logs.log(0, level, target, text));
            logs.lines().len()
        };
        assert_eq!(write(Level::Warn, "openraft::replication", ["term 1", "term 2"]), 1);
        assert_eq!(write(Level::Info, "openraft::replication", ["same", "same"]), 2);
        assert_eq!(write(Level::Warn, "vaultdb_web", ["term 1", "term 2"]), 2);
        assert_eq!(write(Level::Info, "vaultdb_web", ["same", "same"]), 1);
        assert_eq!(write(Level::Warn, EVENTS[1], ["same", "same"]), 2);
        assert_eq!(write(Level::Warn, "off", ["same", "same"]), 0);
    }

    #[test]
    fn memory_is_bounded() {
        let logs = Logs::new();
        for n in 0..2 * CONDITIONS_MAX {
            logs.log(0, Level::Warn, "vaultdb_web", &n.to_string());
        }
        assert_eq!(logs.lines().len(), 2 * CONDITIONS_MAX);
        assert_eq!(logs.logs.conditions.lock().len(), CONDITIONS_MAX);
    }
}
