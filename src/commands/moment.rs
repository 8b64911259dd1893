//! Moments on the command line: those of the HTTP API, and local times.
//!
//! Invariant: it never guesses. A wrong day or hour would undo changes that the user wants to keep.

use std::ops::RangeInclusive;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use vaultdb_client::Moment;
use vaultdb_kv::Revision;

pub const MOMENT_HELP: &str =
    "WHEN is a local time (14:05, 14:05:30, '2026-12-24 14:05'), an age (90s, 10m, 2h) or a revision (1234)";

/// By how much the clocks of this machine and a node may differ, if a time of day is to mean the same to both.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 5_000;

pub fn parse_moment(text: &str) -> Result<Moment, String> {
    parse_at(text, &Zoned::now())
}

fn parse_at(text: &str, now: &Zoned) -> Result<Moment, String> {
    match text.parse().or_else(|_| local_time(text, now))? {
        Moment::Time(time) if time > now.timestamp() => Err(format!(
            "this is in the future; for an earlier day, give the date, as in '{}'",
            now.strftime("%F %R")
        )),
        Moment::Time(time) if time.as_second() <= 0 => Err(format!(
            "this is before 1970; give the year with four digits, as in '{}'",
            now.strftime("%F %R")
        )),
        moment => Ok(moment),
    }
}

fn local_time(text: &str, now: &Zoned) -> Result<Moment, String> {
    let dated =
        if text.contains('-') { text.replacen('T', " ", 1) } else { format!("{} {text}", now.date()) };
    let local = ["%F %T", "%F %R"].iter().find_map(|format| DateTime::strptime(format, &dated).ok());
    let time = now.time_zone().to_ambiguous_timestamp(local.ok_or(MOMENT_HELP)?).unambiguous();
    time.map(Moment::Time)
        .map_err(|_| "the clocks changed at that time: give the offset, as in 2026-10-25T02:30+02:00".into())
}

/// A line that tells which revision a time has meant.
pub fn describe_choice(time_ms: u64, revision: Revision) -> String {
    let time = Timestamp::from_millisecond(time_ms.cast_signed()).unwrap_or(Timestamp::MAX);
    format!("{} is revision {revision}\n", time.to_zoned(TimeZone::system()).strftime("%F %T%.3f %:z"))
}

/// `node_ms` is what the clock of a node showed while that of this machine went through `own_ms`.
pub fn check_clocks(node_ms: u64, own_ms: RangeInclusive<u64>) -> Result<(), String> {
    match own_ms.start().saturating_sub(node_ms).max(node_ms.saturating_sub(*own_ms.end())) {
        ..=CLOCK_DIFFERENCE_MS_MAX => Ok(()),
        difference_ms => Err(format!(
            "the clocks of this machine and the node differ by {} s, so a time of day is not safe: give an age or a revision",
            difference_ms / 1_000
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At 15:00 in central Europe, on the day when summer time ends.
    fn parse(text: &str) -> Result<String, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a rule");
        let now = "2026-10-25T14:00Z".parse::<Timestamp>().expect("a time").to_zoned(zone);
        parse_at(text, &now).map(|moment| moment.to_string())
    }

    #[test]
    fn times_without_an_offset_are_local() {
        for (text, sent) in [
            ("1405", "1405"),
            ("10m", "600000ms"),
            ("14:05", "2026-10-25T13:05:00Z"),
            ("9:05:30", "2026-10-25T08:05:30Z"),
            ("2026-10-24 14:05", "2026-10-24T12:05:00Z"),
            ("2026-10-24T14:05:30", "2026-10-24T12:05:30Z"),
            ("2026-10-25T02:30+02:00", "2026-10-25T00:30:00Z"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(sent), "{text}");
        }
    }

    #[test]
    fn doubtful_times_are_refused() {
        for (text, reason) in [
            ("15:01", "future"),
            ("02:30", "clocks changed"),
            ("26-10-24 21:51:07", "four digits"),
            ("24-10-26T21:51", "four digits"),
            ("0026-10-24T21:51:07Z", "four digits"),
            ("0", "WHEN"),
            ("", "WHEN"),
            ("14:05+05:00", "WHEN"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(reason)), "{text}: {:?}", parse(text));
        }
    }
}
