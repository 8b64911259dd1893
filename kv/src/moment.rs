//! Moments in the history as people type them: a revision, an age, or a time.
//!
//! Invariant: it never guesses. A wrong day or hour would undo changes that the user wants to keep.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::civil::{Date, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

use crate::key::Revision;
use crate::text::trim;
use crate::units::{read_duration, BadDuration};

pub const MOMENT_HELP: &str = "WHEN is a local time (14:05, 'yesterday 14:05', '2026-12-24 14:05:30'), \
    an age (90s, 1h30m, '5 minutes ago') or a revision (1234)";

/// A space in a format also matches none.
const TIMES_OF_DAY: [&str; 5] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %P", "%I:%M %P", "%I %P"];

/// Names a state in the history. As text: `42`, `10m`, `5 minutes ago` or `2026-12-24T14:05:00Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Revision(Revision),
    /// The age counts by the clock of the node that receives the request.
    Ago(Duration),
    Time(Timestamp),
}

impl Moment {
    /// Times beyond the year 9999 become the latest one.
    pub fn from_unix_ms(unix_ms: u64) -> Self {
        let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        Self::Time(time.unwrap_or(Timestamp::MAX))
    }

    /// Returns the Unix time that this means at `now_ms`: 0 if that is before 1970, and `None` for a revision.
    pub fn unix_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Revision(_) => None,
            Self::Ago(age) => Some(now_ms.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX))),
            Self::Time(time) => Some(time.as_millisecond().try_into().unwrap_or(0)),
        }
    }
}

/// Reads what means the same in every time zone. [`parse_typed`] also reads local times.
impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = trim(text);
        match (text.parse(), read_duration(&duration_in(text)), text.parse()) {
            (Ok(revision @ 1..), ..) => Ok(Self::Revision(revision)),
            (_, Ok(age), _) => Ok(Self::Ago(age)),
            (.., Ok(time)) => Ok(Self::Time(time)),
            _ => Err(
                "must be a revision from 1 on, an age such as 10m, or a time such as 2026-12-24T14:05:00Z",
            ),
        }
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(revision) => revision.fmt(f),
            Self::Ago(age) => write!(f, "{}ms", age.as_millis()),
            Self::Time(time) => time.fmt(f),
        }
    }
}

/// Reads a moment of the past. Times without an offset are in the time zone of `now`.
///
/// # Errors
/// A sentence for the user.
pub fn parse_typed(text: &str, now: &ZonedDateTime) -> Result<Moment, String> {
    let text = trim(text);
    let age = duration_in(text);
    let local = |_| match read_duration(&age) {
        Err(error @ BadDuration::Inexact) => Err(error.describe(&age)),
        _ => local_time(&text.to_lowercase(), now).map(Moment::Time),
    };
    match text.parse().or_else(local)? {
        Moment::Time(time) if time > now.timestamp() => Err(in_the_future(now)),
        Moment::Time(time) if time.as_second() <= 0 => Err(format!(
            "this is before 1970; give the year with four digits, as in '{}'",
            now.strftime("%F %R")
        )),
        moment => Ok(moment),
    }
}

/// Reads a name such as `Europe/Berlin`, or an offset such as `+02:00`. The rules are built in, because all nodes must give the same
/// result, and a system may lack the rules or the old names that browsers use.
pub fn parse_time_zone(text: &str) -> Option<TimeZone> {
    let zone = DateTimeParser::new().parse_time_zone_with(&TimeZoneDatabase::bundled(), text);
    zone.ok().filter(|zone| !zone.is_unknown())
}

/// Returns the duration in an age such as `5m ago`. Units keep their case: `5M` may mean months.
fn duration_in(text: &str) -> String {
    let is = |word: &str, wanted: &str| word.eq_ignore_ascii_case(wanted);
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [now] if is(now, "now") => "0s".into(),
        [a, unit, ago] if (is(a, "a") || is(a, "an")) && is(ago, "ago") => format!("1 {unit}"),
        [ref age @ .., ago] if is(ago, "ago") => age.join(" "),
        _ => text.into(),
    }
}

fn in_the_future(now: &ZonedDateTime) -> String {
    format!(
        "this is in the future; for an earlier day, give the date, as in '{}', or write 'yesterday {}'",
        now.strftime("%F %R"),
        now.strftime("%R")
    )
}

/// Reads a local time. `text` is in lower case.
fn local_time(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    if text.starts_with("in ") || text.starts_with("tomorrow") || text.ends_with(" from now") {
        return Err(in_the_future(now));
    }
    // `vaultdb diff` and `date` print a time with its offset after a space.
    let with_offset =
        text.rsplit_once(' ').map(|(time, offset)| time.to_owned() + &offset.replace("utc", "Z"));
    if let Some(Ok(time)) = with_offset.map(|text| text.parse()) {
        return Ok(time);
    }
    let (date, time) = split_day(text, now.date());
    let time = time.trim_matches([' ', ',']);
    let time = time.strip_prefix("at ").unwrap_or(time);
    if time.is_empty() && !text.is_empty() {
        return Err(format!("give the time of day, too, as in '{date} 14:05'"));
    }
    let time = TIMES_OF_DAY.iter().find_map(|format| Time::strptime(format, time).ok()).ok_or(MOMENT_HELP)?;
    let time = now.time_zone().to_ambiguous_timestamp(date.to_datetime(time)).unambiguous();
    time.map_err(|_| "the clocks changed at that time: give the offset, as in 2026-10-25T02:30+02:00".into())
}

/// Returns the day that the text names, or else today, and the rest of the text.
fn split_day(text: &str, today: Date) -> (Date, &str) {
    for (word, day) in [("today", Ok(today)), ("yesterday", today.yesterday())] {
        if let (Some(rest), Ok(day)) = (text.strip_prefix(word).or(text.strip_suffix(word)), day) {
            return (day, rest);
        }
    }
    let (date, rest) = text.split_once([' ', 't']).unwrap_or((text, ""));
    Date::strptime("%F", date).map_or((today, text), |date| (date, rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// At 15:00 in central Europe, on the day when summer time ends.
    fn now() -> ZonedDateTime {
        let zone = parse_time_zone("Europe/Berlin").expect("a zone");
        "2026-10-25T14:00Z".parse::<Timestamp>().expect("a time").to_zoned_datetime(zone)
    }

    fn parse(text: &str) -> Result<String, String> {
        parse_typed(text, &now()).map(|moment| moment.to_string())
    }

    #[test]
    fn times_at_the_ends_of_the_calendar_are_refused() {
        for day in ["9999-12-30", "9999-12-31", "-009999-01-01", "-009999-01-02"] {
            for time in ["00:00", "01:59:58.5", "01:59:59", "22:00:00.5", "22:00:01", "23:59:60"] {
                for offset in ["", "Z", "+25:59", "-25:59"] {
                    let text = format!("{day}T{time}{offset}");
                    assert!(parse(&text).is_err(), "{text}");
                }
            }
        }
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
    fn moments_are_read_as_people_type_them() {
        for (sent, texts) in [
            ("300000ms", &["5m", "5 minutes ago", " 5 Minutes Ago\r\n", "5m ago"][..]),
            ("5400000ms", &["1h30m", "1.5h", "1 hour 30 minutes ago"]),
            ("3600000ms", &["an hour ago"]),
            ("2592000000ms", &["30d", "30 days ago"]),
            ("0ms", &["now", "0s"]),
            ("2026-10-25T13:00:00Z", &["today 14:00", "2pm", "Today at 2 PM", "2:00:00pm"]),
            ("2026-10-24T22:05:00Z", &["12:05am", "0:05"]),
            ("2026-10-24T12:05:00Z", &["yesterday 14:05", "Yesterday, 2:05 pm", "14:05 yesterday"]),
            ("2026-10-24T14:05:00Z", &["2026-10-24 14:05 UTC", "2026-10-24 15:05:00 +0100"]),
            ("2026-10-24T12:05:30.25Z", &["2026-10-24 14:05:30.250 +02:00", "2026-10-24 14:05:30.25"]),
        ] {
            for text in texts {
                assert_eq!(parse(text).as_deref(), Ok(sent), "{text}");
            }
        }
    }

    #[test]
    fn doubtful_times_are_refused() {
        for (text, reason) in [
            ("15:01", "future"),
            ("tomorrow 9:00", "future"),
            ("in 5 minutes", "future"),
            ("2027-01-01T00:00Z", "future"),
            ("02:30", "clocks changed"),
            ("26-10-24 21:51:07", "four digits"),
            ("24-10-26T21:51", "four digits"),
            ("0026-10-24T21:51:07Z", "four digits"),
            ("yesterday", "'2026-10-24 14:05'"),
            ("2026-10-01", "time of day"),
            ("2 months ago", "no fixed length"),
            ("1y", "no fixed length"),
            ("5M", "WHEN"),
            ("5M ago", "WHEN"),
            ("yesterday 14", "WHEN"),
            ("yesterday 5m", "WHEN"),
            ("10/11/2026 14:05", "WHEN"),
            ("14:05:30 ago", "WHEN"),
            ("1 4:05", "WHEN"),
            ("13pm", "WHEN"),
            ("-5m", "WHEN"),
            ("0", "WHEN"),
            ("", "WHEN"),
            ("14:05+05:00", "WHEN"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(reason)), "{text}: {:?}", parse(text));
        }
    }

    #[test]
    fn time_zones_have_names_or_offsets() {
        let offset =
            |text| parse_time_zone(text).map(|zone| zone.to_offset(now().timestamp()).seconds() / 60);
        for (text, minutes) in [("Asia/Calcutta", 330), ("UTC", 0), ("-03:30", -210), ("+02:00", 120)] {
            assert_eq!(offset(text), Some(minutes), "{text}");
        }
        for text in ["", "Berlin", "Etc/Unknown", "../UTC"] {
            assert_eq!(offset(text), None, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// The command line sends a moment as it prints it.
        #[test]
        fn any_text_is_refused_or_can_be_sent(
            words in prop::collection::vec(prop::sample::select(vec![
                "yesterday", "9999-12-31", "2026-10-24", "T", " ", " ", "14:05", "23:59:60", "9", "99999999999999", "pm", "d", "s",
                " ago", "Z", "+25:59", "İ", "-", ".", ",",
            ]), 0..5),
        ) {
            if let Ok(sent) = parse(&words.concat()) {
                prop_assert_eq!(sent.parse::<Moment>().map(|moment| moment.to_string()), Ok(sent));
            }
        }
    }
}
