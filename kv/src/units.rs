//! Parses durations (`500ms`) and sizes (`1MiB`).

use std::time::Duration;

use jiff::fmt::friendly::SpanParser;
use jiff::SpanRelativeTo;

use crate::text::trim;

/// Over 500,000 years. Callers may add it to a clock.
const DURATION_MAX: Duration = Duration::from_micros(u64::MAX);

#[derive(Debug, thiserror::Error)]
pub(crate) enum BadDuration {
    #[error("is not a duration such as 500ms, 90s, 1h30m or 30d")]
    Malformed,
    #[error("has no unit: write it as 500ms or 5s")]
    NoUnit,
    #[error("is not exact, because months and years have no fixed length: write 30d or 365d")]
    Inexact,
    #[error("is too long")]
    TooLong,
}

impl BadDuration {
    pub(crate) fn describe(&self, text: &str) -> String {
        format!("\"{}\" {self}", trim(text).escape_debug())
    }
}

/// Such as `500ms`, `1h30m`, `1.5h`, `30d` or `2 weeks`. A day has 24 hours.
///
/// # Errors
/// A sentence for the user.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    read_duration(text).map_err(|error| error.describe(text))
}

pub(crate) fn read_duration(text: &str) -> Result<Duration, BadDuration> {
    let text = trim(text);
    if text.parse::<f64>().is_ok_and(f64::is_finite) {
        return Err(BadDuration::NoUnit);
    }
    // The parser would read 14:05:30 as 14 hours, and 1,500ms as 1.5 ms.
    let has_decimal_comma = text.split(',').skip(1).any(|rest| !rest.starts_with(' '));
    if !text.starts_with(|c: char| c.is_ascii_digit()) || text.contains(':') || has_decimal_comma {
        return Err(BadDuration::Malformed);
    }
    // A single M may mean minutes or months. In a word, the case does not matter.
    let is_ambiguous = text.split(|c: char| !c.is_ascii_alphabetic()).any(|unit| unit == "M");
    if is_ambiguous {
        return Err(BadDuration::Malformed);
    }
    let text = text.to_ascii_lowercase();
    let parser = SpanParser::new();
    // Only a span has days, and only a duration has any number of hours.
    let duration = parser.parse_unsigned_duration(&text).or_else(|_| {
        let span = parser.parse_span(&text).map_err(|_| BadDuration::Malformed)?;
        let duration = span.to_duration(SpanRelativeTo::days_are_24_hours());
        let duration = duration.map_err(|_| BadDuration::Inexact)?;
        Duration::try_from(duration).map_err(|_| BadDuration::Malformed)
    })?;
    (duration <= DURATION_MAX).then_some(duration).ok_or(BadDuration::TooLong)
}

/// A number of bytes, or one with a unit such as `MiB` or `MB`, which is a million.
///
/// # Errors
/// A sentence for the user.
pub fn parse_size(text: &str) -> Result<u64, String> {
    parse_size::parse_size(trim(text)).map_err(|error| match error {
        parse_size::Error::PosOverflow => format!("\"{text}\" is too large"),
        _ => format!("\"{}\" is not a size such as 4096, 512KiB or 2GiB", text.escape_debug()),
    })
}

/// Formats a size such as `1.5 KiB`, rounded down.
pub fn show_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => {
            let tenths = (u128::from(bytes) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_type_them() {
        for (ms, texts) in [
            (1_500, &["1.5s", "1s500ms", "1500000us"][..]),
            (5_000, &["5 s", "5sec", "5 Seconds", "\u{feff}5s\r\n"]),
            (5_400_000, &["1h30m", "1h 30m", "1.5H", "90min", "1 hour, 30 minutes"]),
            (1_209_600_000, &["14d", "2w", "2 weeks", "13d24h"]),
        ] {
            for text in texts {
                assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text:?}");
            }
        }
    }

    #[test]
    fn doubtful_durations_are_refused() {
        for (text, reason) in [
            ("1.5", "no unit"),
            ("1mo", "write 30d"),
            ("1 year", "365d"),
            ("5124095577h", "too long"),
            ("1,500ms", "such as"),
            ("1:30:00", "such as"),
            ("1h30", "such as"),
            ("6M", "such as"),
            ("+5s", "such as"),
            ("5m ago", "such as"),
            ("5\x1b[2Js", r"5\u{1b}[2Js"),
        ] {
            assert!(parse_duration(text).is_err_and(|error| error.contains(reason)), "{text:?}");
        }
    }

    #[test]
    fn durations_and_sizes() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("5s"), Ok(Duration::from_secs(5)));
        for bad in ["", "5", "s", "-1s", "18446744073709551615h"] {
            assert!(parse_duration(bad).is_err(), "{bad:?}");
        }
        assert_eq!(parse_size("1MiB"), Ok(1 << 20));
        assert_eq!(parse_size("7"), Ok(7));
        assert_eq!(parse_size("1.5 MB"), Ok(1_500_000));
        for bad in ["", "MiB", "-1", "1,5GiB", "1 MiBs", "99999999999GiB"] {
            assert!(parse_size(bad).is_err(), "{bad:?}");
        }
        for (bytes, shown) in
            [(0, "0 B"), (1_023, "1023 B"), (1_536, "1.5 KiB"), (u64::MAX, "17179869183.9 GiB")]
        {
            assert_eq!(show_size(bytes), shown);
        }
    }
}
