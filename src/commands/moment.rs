//! Moments on the command line: those of the HTTP API, and local times.
//!
//! Invariant: it never guesses. A wrong day or hour would undo changes that the user wants to keep.

use jiff::civil::DateTime;
use jiff::Zoned;
use vaultdb_client::Moment;

pub const MOMENT_HELP: &str =
    "WHEN is a local time (14:05, 14:05:30, '2026-12-24 14:05'), an age (90s, 10m, 2h) or a revision (1234)";

pub fn parse_moment(text: &str) -> Result<Moment, String> {
    parse_at(text, &Zoned::now())
}

fn parse_at(text: &str, now: &Zoned) -> Result<Moment, String> {
    match text.parse().or_else(|_| local_time(text, now))? {
        Moment::Time(time) if time > now.timestamp() => Err(format!(
            "this is in the future; for an earlier day, give the date, as in '{}'",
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

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;
    use jiff::Timestamp;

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
            ("0", "WHEN"),
            ("", "WHEN"),
            ("14:05+05:00", "WHEN"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(reason)), "{text}: {:?}", parse(text));
        }
    }
}
