//! Waiting for conditions, and reporting skipped tests.

use std::fs::File;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

/// Interval between two checks of a condition.
const POLL: Duration = Duration::from_millis(20);

/// Repeats `check` until it returns `Ok`; panics with the last error after `limit`.
pub fn eventually<T>(what: &str, limit: Duration, check: impl FnMut() -> Result<T, String>) -> T {
    match eventually_ok(limit, check) {
        Ok(value) => value,
        Err(reason) => panic!("not within {limit:?}: {what}; last seen: {reason}"),
    }
}

/// Like [`eventually`], but returns the last error.
pub fn eventually_ok<T>(limit: Duration, mut check: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let end = Instant::now() + limit;
    loop {
        let reason = match check() {
            Ok(value) => return Ok(value),
            Err(reason) => reason,
        };
        if Instant::now() >= end {
            return Err(reason);
        }
        thread::sleep(POLL);
    }
}

/// Reports a test that this machine cannot run. Cargo hides the output of a test that passes, so `scripts/test.sh` names a file for
/// these lines.
pub fn skip(what: &str, why: &str) {
    let test = thread::current().name().unwrap_or_default().to_owned();
    let line = format!("{what}: {} ({test})\n", why.replace('\n', " "));
    eprint!("skipped: {line}");
    if let Some(path) = std::env::var_os("SKIPPED_TESTS") {
        let mut file =
            File::options().create(true).append(true).open(path).expect("the list of skipped tests");
        file.write_all(line.as_bytes()).expect("a line in the list of skipped tests");
    }
}

/// Whether all of these programs are in `PATH`. If not, the test is reported as skipped.
pub fn can_run(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for program in programs {
        if !std::env::split_paths(&path).any(|dir| dir.join(program).is_file()) {
            skip(&format!("a test with {program}"), "it is not installed");
            return false;
        }
    }
    true
}
