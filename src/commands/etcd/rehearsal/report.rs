//! Collects the findings of a rehearsal, and prints them with the verdict.

use std::fmt::Display;
use std::time::Duration;

use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;
use vaultdb_kv::pinned_path::as_given;

use crate::commands::output::print;
use crate::escape::escape_text;
use crate::failure::Failure;

const ALWAYS_DIFFERENT: [&str; 4] = [
    "the history is dropped, so a watch from an earlier revision ends as compacted",
    "the cluster and its members get new IDs",
    "simple tokens end, so their clients must sign in again",
    "a client certificate also names a user on the JSON gateway",
];
const STEPS: &str = "\
Steps:
  1. Get a go on every member.
  2. Take a snapshot: etcdctl snapshot save before.db
  3. Stop the clients.
  4. Stop all members of etcd with SIGTERM, in any order, and wait until they have exited.
  5. Start VaultDB on every member, with the same flags and directories.
  6. Start the clients when `etcdctl endpoint health` passes.
";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Passed,
    Different,
    Refused,
    Unchecked,
}

/// The report is also the logger of the process, because the real start logs a warning for each flag that it treats differently.
#[derive(Default)]
pub struct Report {
    findings: Mutex<Vec<(Kind, String)>>,
}

impl Report {
    pub fn install() -> &'static Self {
        let report: &Self = Box::leak(Box::default());
        log::set_logger(report).expect("this is the first logger");
        log::set_max_level(LevelFilter::Warn);
        report
    }

    pub fn passed(&self, text: impl Display) {
        self.add(Kind::Passed, text);
    }

    pub fn different(&self, text: impl Display) {
        self.add(Kind::Different, text);
    }

    pub fn refused(&self, text: impl Display) {
        self.add(Kind::Refused, text);
    }

    pub fn unchecked(&self, what: &str, reason: impl Display) {
        self.add(Kind::Unchecked, format!("{what}: {reason}"));
    }

    /// Notes an error as a refusal.
    pub fn require<T>(&self, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.refused(error)).ok()
    }

    fn add(&self, kind: Kind, text: impl Display) {
        let finding = (kind, escape_text(&as_given(&text)).to_string());
        let mut findings = self.findings.lock();
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }

    /// The outage is known only if the rehearsal has reached its last step.
    ///
    /// # Errors
    /// If the verdict is no go.
    pub fn finish(&self, outage: Option<Duration>) -> Result<(), Failure> {
        ALWAYS_DIFFERENT.iter().for_each(|text| self.different(text));
        let obstacles =
            self.section(Kind::Refused, "Would be refused") + &self.section(Kind::Unchecked, "Not checked");
        let is_go = outage.is_some() && obstacles.is_empty();
        let outage = outage.map_or("unknown".into(), |time| {
            format!(
                "{} s from the start of the last node, plus the time to stop etcd",
                time.as_secs_f64().ceil()
            )
        });
        let verdict = if is_go { "go" } else { "no go" };
        let passed = self.section(Kind::Passed, "Checked");
        let different = self.section(Kind::Different, "Would behave differently");
        print(format!(
            "{passed}{different}{obstacles}Expected outage: {outage}\n\n{STEPS}\nResult: {verdict}\n"
        ))?;
        is_go.then_some(()).ok_or(Failure::Exit(1))
    }

    /// The result is empty without findings of this kind.
    fn section(&self, wanted: Kind, title: &str) -> String {
        let findings = self.findings.lock();
        let lines: String = findings
            .iter()
            .filter(|(kind, _)| *kind == wanted)
            .flat_map(|(_, text)| ["  - ", text, "\n"])
            .collect();
        if lines.is_empty() {
            return lines;
        }
        format!("{title}:\n{lines}\n")
    }
}

impl Log for Report {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= Level::Warn && metadata.target().starts_with("vaultdb")
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            self.different(record.args());
        }
    }

    fn flush(&self) {}
}
