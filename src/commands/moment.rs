//! Moments on the command line, where a time without an offset is in the time zone of this machine.

use std::ops::RangeInclusive;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use vaultdb_archive::read::Target;
use vaultdb_kv::moment::parse_typed;
pub use vaultdb_kv::moment::MOMENT_HELP;
use vaultdb_kv::{Moment, Revision};

/// By how much the clocks of this machine and a node may differ, if a time of day is to mean the same to both.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 5_000;

pub fn parse_moment(text: &str) -> Result<Moment, String> {
    parse_typed(text, &ZonedDateTime::now())
}

/// What to read from an archive. An age counts back from `now_ms`.
pub fn target_of(moment: Option<Moment>, now_ms: u64) -> Target {
    match moment {
        Some(Moment::Revision(revision)) => Target::Revision(revision),
        _ => moment
            .and_then(|moment| moment.unix_ms(now_ms))
            .map_or(Target::Newest, |unix_ms| Target::Time { unix_ms }),
    }
}

/// A line that tells which revision a time has meant.
pub fn describe_choice(time_ms: u64, revision: Revision) -> String {
    let time = Timestamp::from_millisecond(time_ms.cast_signed()).unwrap_or(Timestamp::MAX);
    format!(
        "{} is revision {revision}\n",
        time.to_zoned_datetime(TimeZone::system()).strftime("%F %T%.3f %:z")
    )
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
