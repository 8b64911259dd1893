//! Points and gaps for people. Times are local, in a form that `--to` takes.

use std::fmt;

use jiff::tz::TimeZone;
use jiff::Timestamp;

use crate::catalog::{Gap, Point};
use crate::object::Folder;

pub(super) fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).to_zoned_datetime(TimeZone::system()).strftime("%FT%T%.3f%:z").to_string()
}

impl Point {
    pub fn local_time(&self) -> String {
        time(self.time_ms)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.local_time())
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "between {} and {}", self.after, self.before)?;
        match self.missing_until < self.before.revision {
            true => {
                let [segment, full] = [Folder::Changes, Folder::Full].map(|f| f.offset(self.missing_until));
                write!(f, ", because {segment}-* is missing, or {full}-* was not finished")
            }
            false => Ok(()),
        }
    }
}
